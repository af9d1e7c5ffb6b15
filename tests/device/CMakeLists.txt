# Programs that gpu_check.sh runs on a machine with a GPU, and its runs on the emulator and on the simulated device.
if(NOT TARGET pccl_common OR NOT TARGET pccl_simulated_device)
  return()
endif()

add_executable(pccl-kernel-speed kernel_speed.cc)
target_link_libraries(pccl-kernel-speed PRIVATE pccl_options pccl_device pccl_kernel pccl_base)
add_executable(pccl-reduce-speed reduce_speed.cc)
target_link_libraries(pccl-reduce-speed PRIVATE pccl_common pccl_simulated_device)
pccl_compile_quickly(pccl-kernel-speed pccl-reduce-speed)

if(PCCL_HAS_CUDA)
  add_library(pccl_cuda_memory SHARED cuda_memory.cc)
  target_include_directories(pccl_cuda_memory PRIVATE ${PROJECT_SOURCE_DIR}/src)
  target_link_libraries(pccl_cuda_memory PRIVATE pccl_options CUDA::cudart_static)
  target_compile_definitions(device_tests PRIVATE PCCL_CUDA_FILE="$<TARGET_FILE:pccl_cuda>")
  add_subdirectory(emulator)
  set(kit ${CMAKE_CURRENT_SOURCE_DIR}/kit.cmake)
  cmake_language(EVAL CODE "cmake_language(DEFER DIRECTORY [[${PROJECT_SOURCE_DIR}]] CALL include [[${kit}]])")
endif()

# tests/unit/device_loader_test.cc plays a program that uses a GPU.
add_library(pccl_fake_cuda SHARED fake_cuda.cc)
set_target_properties(pccl_fake_cuda PROPERTIES CXX_VISIBILITY_PRESET default NO_SONAME ON)
target_link_options(pccl_fake_cuda PRIVATE -Wl,-soname,libcuda.so.1)
target_compile_definitions(device_tests PRIVATE PCCL_FAKE_CUDA="$<TARGET_FILE:pccl_fake_cuda>")
add_dependencies(device_tests pccl_fake_cuda)

if(PCCL_SANITIZE)
  return()
endif()

# pccl_gpu_check(NAME LIMIT_S ARGUMENT ...) runs parts of gpu_check.sh without a GPU.
function(pccl_gpu_check name limit_s)
  add_test(NAME device.${name} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/gpu_check.sh --build ${CMAKE_BINARY_DIR}
                                       --out ${CMAKE_BINARY_DIR}/gpu-check/${name} ${ARGN})
  set_tests_properties(device.${name} PROPERTIES LABELS integration TIMEOUT ${limit_s} PROCESSORS 2 SKIP_RETURN_CODE 77)
endfunction()
pccl_gpu_check(gpu_check_dry_run 120 --on simulated kernels collectives speed)
pccl_gpu_check(gpu_check_on_the_emulator 900 --on emulator kernels collectives speed)
pccl_gpu_check(programs_on_the_cpu 2400 --on simulated tensors loops methods frameworks)

set(python ${PROJECT_BINARY_DIR}/venv/bin/python)
if(EXISTS ${python})
  add_test(NAME device.gpu_check_verdicts
           COMMAND ${python} -m pytest -q -p no:cacheprovider -ra ${CMAKE_CURRENT_SOURCE_DIR}/check/test_verdicts.py)
  set_tests_properties(device.gpu_check_verdicts PROPERTIES LABELS integration TIMEOUT 120
                       ENVIRONMENT PYTHONPATH=${PROJECT_BINARY_DIR}/python)
  if(PCCL_HAS_CUDA)
    # It runs the build tool, so no other test may use the build meanwhile.
    add_test(NAME device.kit_runs_elsewhere COMMAND ${python} ${CMAKE_CURRENT_SOURCE_DIR}/check/kit_test.py ${CMAKE_BINARY_DIR})
    set_tests_properties(device.kit_runs_elsewhere PROPERTIES LABELS integration TIMEOUT 900 RUN_SERIAL ON)
  endif()
endif()
