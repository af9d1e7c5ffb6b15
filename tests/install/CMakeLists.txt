# Tests the installed package, and the interface that must not change.
set(here ${CMAKE_CURRENT_SOURCE_DIR})
set(include_dir ${PROJECT_SOURCE_DIR}/include)

add_test(NAME install.headers_compile_alone
         COMMAND Python3::Interpreter ${here}/headers.py --include ${include_dir} --cc ${CMAKE_C_COMPILER} --cxx ${CMAKE_CXX_COMPILER})
add_test(NAME install.interface_is_unchanged
         COMMAND Python3::Interpreter ${here}/interface.py --include ${include_dir} --cc ${CMAKE_C_COMPILER} --list ${here}/interface.txt)
add_test(NAME install.library_exports_the_interface_alone
         COMMAND Python3::Interpreter ${here}/exports.py --library $<TARGET_FILE:pccl> --include ${include_dir} --nm ${CMAKE_NM})
set(names headers_compile_alone interface_is_unchanged library_exports_the_interface_alone)

# A program built without the sanitizer cannot load a library built with it.
if(NOT PCCL_SANITIZE)
  # Each way to install the library has a shared and a static test.
  set(components_cmake pccl)
  set(components_cmake-static pccl-runtime pccl-dev)
  set(components_pkg-config pccl-runtime pccl-dev)
  set(components_pkg-config-static pccl)
  foreach(how cmake cmake-static pkg-config pkg-config-static)
    add_test(NAME install.outside_project_by_${how}
             COMMAND Python3::Interpreter ${here}/outside_build.py --how ${how} --build ${CMAKE_BINARY_DIR} --cmake ${CMAKE_COMMAND}
                     --cc ${CMAKE_C_COMPILER} --version ${PROJECT_VERSION} --components ${components_${how}})
    list(APPEND names outside_project_by_${how})
  endforeach()
endif()
list(TRANSFORM names PREPEND install.)
set_tests_properties(${names} PROPERTIES LABELS install TIMEOUT 120)
