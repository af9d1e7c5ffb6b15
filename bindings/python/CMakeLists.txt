# The Python package: the extension module pccl._pccl, which contains the library, and the package's files. Among them are the sources
# of the backend of torch.distributed, which is built on the user's machine (pccl/torch/_backend/_build.py) and calls the library
# in that module, so a process holds the library once. The package's libpccl.so is for its programs.
#
# Part of the library's build where nanobind is found (`make python` sees to that): python/ in the build folder is then a folder for
# PYTHONPATH. By itself it is what `pip install ./bindings/python` builds; `pip install .` at the root is the same.
cmake_minimum_required(VERSION 3.25)
if(NOT TARGET pccl_static)
  project(pccl-python LANGUAGES C CXX)
  add_subdirectory(../.. library)
  return()
endif()

if(PCCL_PORT_DEPS)
  include(port.cmake)
  return()
endif()
if(PCCL_SANITIZE)
  return()  # an interpreter built without the sanitizer cannot load what was built with it
endif()
if(NOT Python_EXECUTABLE AND EXISTS ${PROJECT_BINARY_DIR}/venv/bin/python)
  set(Python_EXECUTABLE ${PROJECT_BINARY_DIR}/venv/bin/python)
endif()
find_package(Python 3.12 QUIET COMPONENTS Interpreter Development.Module ${SKBUILD_SABI_COMPONENT})
if(Python_FOUND)
  execute_process(COMMAND ${Python_EXECUTABLE} -m nanobind --cmake_dir OUTPUT_VARIABLE nanobind_ROOT
                  OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
  find_package(nanobind CONFIG QUIET)
endif()
if(NOT nanobind_FOUND)
  if(PCCL_BUILD_PYTHON STREQUAL "AUTO")
    message(STATUS "The Python package is not built: nanobind is not there (`make python` installs it into the build folder)")
    return()
  endif()
  message(FATAL_ERROR "The Python package needs the CPython that pyproject.toml requires, with its headers, and nanobind")
endif()

include(../../tools/status/service.cmake)
file(GLOB sources CONFIGURE_DEPENDS src/*.cc)
nanobind_add_module(_pccl STABLE_ABI NB_STATIC NB_SUPPRESS_WARNINGS NOMINSIZE ${sources})
pccl_compile_together(_pccl "src/trainer*.cc")
# The module exports the whole C interface. The backend names the module by its soname, which has no path and no version of Python.
add_library(pccl_in_module INTERFACE)
target_link_libraries(pccl_in_module INTERFACE "$<LINK_LIBRARY:WHOLE_ARCHIVE,pccl_static>")
target_link_options(pccl_in_module INTERFACE -Wl,-soname,pccl._pccl)
target_link_libraries(_pccl PRIVATE pccl_options pccl_status_service pccl_in_module)
target_include_directories(_pccl PRIVATE ${CMAKE_CURRENT_SOURCE_DIR}/../../src)  # base/threads.h
set(package ${PROJECT_BINARY_DIR}/python/pccl)
set(exports ${CMAKE_CURRENT_SOURCE_DIR}/src/module.map)
set_target_properties(_pccl PROPERTIES LIBRARY_OUTPUT_DIRECTORY ${package} INSTALL_RPATH "" LINK_DEPENDS ${exports})
target_link_options(_pccl PRIVATE -Wl,--version-script=${exports})

file(GLOB_RECURSE files CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR}/pccl pccl/*.py pccl/*.pyi pccl/py.typed
     pccl/torch/_backend/*.h pccl/torch/_backend/*.cc)
file(GLOB copied RELATIVE ${package} ${package}/torch/_backend/*)
list(REMOVE_ITEM copied ${files})
foreach(file ${copied})  # the backend is compiled from all files of its folder, including those of an earlier checkout
  file(REMOVE ${package}/${file})
endforeach()
foreach(file ${files})
  add_custom_command(OUTPUT ${package}/${file} DEPENDS pccl/${file}
                     COMMAND ${CMAKE_COMMAND} -E copy ${CMAKE_CURRENT_SOURCE_DIR}/pccl/${file} ${package}/${file})
  list(APPEND copies ${package}/${file})
endforeach()
get_target_property(soversion pccl SOVERSION)
set(library libpccl.so.${soversion})
add_custom_command(OUTPUT ${package}/${library} ${package}/include DEPENDS pccl
                   COMMAND ${CMAKE_COMMAND} -E create_symlink $<TARGET_FILE:pccl> ${package}/${library}
                   COMMAND ${CMAKE_COMMAND} -E create_symlink ${CMAKE_CURRENT_SOURCE_DIR}/../../include ${package}/include)
list(APPEND copies ${package}/${library})
if(TARGET pccl_cuda)  # the library looks for it in its own folder
  add_custom_command(OUTPUT ${package}/libpccl_cuda.so DEPENDS pccl_cuda
                     COMMAND ${CMAKE_COMMAND} -E create_symlink $<TARGET_FILE:pccl_cuda> ${package}/libpccl_cuda.so)
  set(for_gpus ${package}/libpccl_cuda.so)
endif()
if(PCCL_SODIUM_FILE)
  file(MAKE_DIRECTORY ${package})
  file(CREATE_LINK ${PCCL_SODIUM_FILE} ${package}/libpccl_sodium.so SYMBOLIC)
  install(PROGRAMS ${PCCL_SODIUM_FILE} DESTINATION pccl COMPONENT python EXCLUDE_FROM_ALL)
  install(FILES ${PCCL_SODIUM_LICENSE} DESTINATION pccl COMPONENT python EXCLUDE_FROM_ALL)
else()
  file(REMOVE ${package}/libpccl_sodium.so)
endif()

# The master that the backend of torch.distributed starts (pccl/_group_masters.py). It finds the library in the package, so the
# package can be moved.
add_executable(pccl-masters src/masters/main.cc)
target_link_libraries(pccl-masters PRIVATE pccl_options pccl)
set_target_properties(pccl-masters PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${package}/bin BUILD_RPATH "$ORIGIN/.." INSTALL_RPATH "$ORIGIN/..")

add_custom_target(pccl-python-host DEPENDS ${copies} _pccl pccl-masters)
add_custom_target(pccl-python ALL DEPENDS ${for_gpus})
add_dependencies(pccl-python pccl-python-host)

# The wheel is this component alone; installing everything else does not touch Python.
install(TARGETS _pccl LIBRARY DESTINATION pccl COMPONENT python EXCLUDE_FROM_ALL)
install(TARGETS pccl-masters RUNTIME DESTINATION pccl/bin COMPONENT python EXCLUDE_FROM_ALL)
install(PROGRAMS $<TARGET_FILE:pccl> DESTINATION pccl RENAME ${library} COMPONENT python EXCLUDE_FROM_ALL)
install(DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR}/../../include/ DESTINATION pccl/include COMPONENT python EXCLUDE_FROM_ALL
        FILES_MATCHING PATTERN "*.h")
if(TARGET pccl_cuda)
  install(TARGETS pccl_cuda LIBRARY DESTINATION pccl COMPONENT python EXCLUDE_FROM_ALL)
endif()
# The command-line tools. pccl/_programs.py runs them.
if(TARGET pccl-programs)
  get_target_property(programs pccl-programs MANUALLY_ADDED_DEPENDENCIES)
  install(TARGETS ${programs} RUNTIME DESTINATION pccl/bin COMPONENT python EXCLUDE_FROM_ALL)
endif()
foreach(file ${files})
  get_filename_component(folder pccl/${file} DIRECTORY)
  install(FILES pccl/${file} DESTINATION ${folder} COMPONENT python EXCLUDE_FROM_ALL)
endforeach()

if(PCCL_BUILD_TESTS)
  add_subdirectory(tests)
endif()
