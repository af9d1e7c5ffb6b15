# The target pccl-gpu-kit packs gpu_check.sh with all that it runs into gpu-kit.tar.xz. The default build leaves it out.
#
# The top folder includes this file at its end, because the Python package is defined after the tests.
if(NOT TARGET _pccl)
  return()
endif()

# A GPU's machine often has an older Python than this one. CMake before 3.26 cannot ask nanobind for the stable ABI, so this
# builds the module again, for every CPython from 3.12 on.
get_target_property(module_sources _pccl SOURCES)
add_library(pccl_stable_module MODULE EXCLUDE_FROM_ALL ${module_sources})
pccl_compile_together(pccl_stable_module "bindings/python/src/trainer*.cc")
add_library(pccl_stable_nanobind OBJECT EXCLUDE_FROM_ALL ${nanobind_DIR}/../src/nb_combined.cpp)
target_compile_definitions(pccl_stable_nanobind PUBLIC Py_LIMITED_API=0x030C0000 PRIVATE NB_BUILD)
target_compile_options(pccl_stable_nanobind PRIVATE -fno-strict-aliasing)
target_include_directories(pccl_stable_nanobind SYSTEM PUBLIC $<TARGET_PROPERTY:_pccl,INCLUDE_DIRECTORIES>
                           PRIVATE ${nanobind_DIR}/../ext/robin_map/include)
target_link_libraries(pccl_stable_module PRIVATE pccl_stable_nanobind pccl_options pccl_status_service pccl_in_module)
target_link_options(pccl_stable_module PRIVATE -s -Wl,--version-script=${PROJECT_SOURCE_DIR}/bindings/python/src/module.map)
set_target_properties(pccl_stable_module PROPERTIES PREFIX "" OUTPUT_NAME _pccl.abi3
                      LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/lib/gpu-kit)
pccl_compile_quickly(pccl_stable_module pccl_stable_nanobind)

add_custom_target(pccl-gpu-kit USES_TERMINAL
                  COMMAND ${PROJECT_BINARY_DIR}/venv/bin/python ${CMAKE_CURRENT_LIST_DIR}/check/kit.py ${PROJECT_BINARY_DIR}
                          ${PROJECT_BINARY_DIR}/gpu-kit.tar.xz)
add_dependencies(pccl-gpu-kit pccl_stable_module pccl-python pccl_cuda_memory pccl-doctor pccl-run pccl-kernel-speed
                 pccl-reduce-speed device_tests train_tests integration_tests integration_fault_tests integration_device_tests)
