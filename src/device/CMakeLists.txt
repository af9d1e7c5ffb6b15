# The shared objects that drive devices. libpccl loads one of them at run time (loader.cc).
#
# Both sides compare PCCL_DEVICE_BUILD, because they exchange C++ objects: it changes with the headers that they share.
set(shared_text ${PROJECT_VERSION})
foreach(header base/result.h op/element.h op/quantization.h kernel/quantize.h kernel/reduce.h device/outer_element.h device/device.h)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/src/${header})
  file(SHA256 ${PROJECT_SOURCE_DIR}/src/${header} hash)
  string(APPEND shared_text ${hash})
endforeach()
string(SHA256 shared_hash ${shared_text})
string(SUBSTRING ${shared_hash} 0 12 shared_hash)
set(PCCL_DEVICE_BUILD "${PROJECT_VERSION}-${shared_hash}")
# Some targets do not build the GPU library. One of an earlier build would be refused, so it is removed.
if(NOT PCCL_DEVICE_BUILD STREQUAL PCCL_LAST_DEVICE_BUILD)
  file(REMOVE ${CMAKE_LIBRARY_OUTPUT_DIRECTORY}/libpccl_cuda.so)
  set(PCCL_LAST_DEVICE_BUILD ${PCCL_DEVICE_BUILD} CACHE INTERNAL "The value of PCCL_DEVICE_BUILD at the last configuration")
endif()
target_compile_definitions(pccl_device PRIVATE PCCL_DEVICE_BUILD="${PCCL_DEVICE_BUILD}")

# NVIDIA GPUs. The CUDA runtime is linked statically, so the library needs nothing but NVIDIA's driver, which it loads itself. It
# exports one function: the program can use another CUDA runtime.
#
# pccl_cuda_library(NAME RUNTIME OPTION_OF_NVCC ...). The tests make one more, on their emulator.
set_property(GLOBAL PROPERTY PCCL_DEVICE_BUILD ${PCCL_DEVICE_BUILD})
function(pccl_cuda_library name runtime)
  set(device ${PROJECT_SOURCE_DIR}/src/device)
  get_property(build GLOBAL PROPERTY PCCL_DEVICE_BUILD)
  file(GLOB kernels CONFIGURE_DEPENDS ${device}/cuda/*.cu)
  file(GLOB sources CONFIGURE_DEPENDS ${device}/cuda/*.cc)
  add_library(${name}_kernels OBJECT ${kernels})
  set_target_properties(${name}_kernels PROPERTIES CUDA_ARCHITECTURES OFF CUDA_VISIBILITY_PRESET hidden CUDA_STANDARD_REQUIRED OFF)
  # With contraction, a GPU would round differently from the host (PcclOptions.cmake).
  target_compile_options(${name}_kernels PRIVATE -std=c++20 --expt-relaxed-constexpr --fmad=false ${ARGN})
  add_library(${name} SHARED ${sources} ${device}/cuda_place.cc ${device}/../system/linux/libraries.cc
              ${device}/../system/linux/careful_copy.cc ${device}/../system/posix/libraries.cc
              ${device}/arithmetic/hash_keys.cc $<TARGET_OBJECTS:${name}_kernels>)
  target_compile_definitions(${name} PRIVATE PCCL_DEVICE_BUILD="${build}")
  set_target_properties(${name} PROPERTIES INSTALL_RPATH "" LINKER_LANGUAGE CXX CUDA_STANDARD_REQUIRED OFF)
  foreach(target ${name}_kernels ${name})
    target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR}/src)
    target_include_directories(${target} SYSTEM PRIVATE ${PROJECT_SOURCE_DIR}/include ${XXHASH_INCLUDE} ${CUDAToolkit_INCLUDE_DIRS})
  endforeach()
  target_link_libraries(${name} PRIVATE pccl_options ${runtime} Threads::Threads ${CMAKE_DL_LIBS})
  target_link_options(${name} PRIVATE -Wl,--exclude-libs,ALL -Wl,-z,nodelete)
endfunction()

if(PCCL_HAS_CUDA)
  # Turing lacks one instruction that the others use.
  string(REPLACE "," ";" codes "${PCCL_CUDA_CODE}")
  list(TRANSFORM codes PREPEND "--generate-code=arch=compute_80,code=")
  list(TRANSFORM codes REPLACE "compute_80(,code=.*_75)$" "compute_75\\1")
  pccl_cuda_library(pccl_cuda CUDA::cudart_static ${codes})
  install(TARGETS pccl_cuda LIBRARY DESTINATION ${CMAKE_INSTALL_LIBDIR} COMPONENT pccl)
endif()

# A device for tests. Programs that link it find its path in PCCL_SIMULATED_DEVICE, for the environment variable PCCL_CUDA_LIBRARY.
if(PCCL_BUILD_TESTS)
  file(GLOB simulated CONFIGURE_DEPENDS simulated/*.cc)
  add_library(pccl_simulated_device SHARED ${simulated} arithmetic/hash_keys.cc)
  pccl_compile_together(pccl_simulated_device)
  target_compile_definitions(pccl_simulated_device PRIVATE PCCL_DEVICE_BUILD="${PCCL_DEVICE_BUILD}"
                             INTERFACE PCCL_SIMULATED_DEVICE="$<TARGET_FILE:pccl_simulated_device>")
  target_include_directories(pccl_simulated_device PUBLIC ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR}/include)
  target_include_directories(pccl_simulated_device SYSTEM PRIVATE ${XXHASH_INCLUDE})
  target_link_libraries(pccl_simulated_device PRIVATE pccl_options pccl_base pccl_kernel Threads::Threads)
endif()
