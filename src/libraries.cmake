# The two libraries made of all layers, and the installation: headers, libraries, the CMake package `pccl` and pccl.pc.
#
# libpccl.so exports only pccl*, so that an application can use other versions of the same dependencies. libpccl.a needs only the system
# libraries in PCCL_SYSTEM_LIBRARIES.
include(CMakePackageConfigHelpers)

# An archive of libssl needs libcrypto after it.
set(PCCL_SYSTEM_LIBRARIES uv sqlite3 hwy zstd ssl crypto)
set(pccl_dependencies Threads::Threads PkgConfig::UV PkgConfig::SQLITE3 PkgConfig::HWY PkgConfig::ZSTD OpenSSL::SSL OpenSSL::Crypto)

set(pccl_contents)
foreach(layer ${PCCL_OBJECTS})
  list(APPEND pccl_contents $<TARGET_OBJECTS:${layer}>)
endforeach()

foreach(library pccl pccl_static)
  if(library STREQUAL "pccl")
    add_library(pccl SHARED ${pccl_contents})
  else()
    add_library(pccl_static STATIC ${pccl_contents})
  endif()
  set_target_properties(${library} PROPERTIES OUTPUT_NAME pccl LINKER_LANGUAGE CXX)
  target_include_directories(${library} INTERFACE $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}/include>
                                                  $<INSTALL_INTERFACE:${CMAKE_INSTALL_INCLUDEDIR}>)
  add_library(pccl::${library} ALIAS ${library})
endforeach()

set(version_script ${CMAKE_CURRENT_LIST_DIR}/libpccl.map)
set_target_properties(pccl PROPERTIES VERSION ${PROJECT_VERSION} SOVERSION ${PROJECT_VERSION_MAJOR} LINK_DEPENDS ${version_script})
target_link_libraries(pccl PRIVATE pccl_options ${pccl_dependencies})
if(LINUX)
  set_target_properties(pccl PROPERTIES INSTALL_RPATH "")
  # Not unloaded by dlclose, because a thread of the resolver may still return into it.
  target_link_options(pccl PRIVATE -Wl,--version-script=${version_script} -Wl,-z,nodelete)
  if(NOT PCCL_SANITIZE)
    target_link_options(pccl PRIVATE -Wl,--no-undefined)
  endif()
elseif(WIN32)
  # A list of exports lets the same objects serve the static library.
  file(GLOB_RECURSE headers ${PROJECT_SOURCE_DIR}/include/*.h)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${headers})
  set(exports EXPORTS)
  foreach(header ${headers})
    file(READ ${header} text)
    string(REGEX MATCHALL "PCCL_EXPORT[^;(#]*[ *\n]pccl[A-Za-z0-9]+\\(" found "${text}")
    list(TRANSFORM found REPLACE ".*(pccl[A-Za-z0-9]+)\\($" "\\1")
    list(APPEND exports ${found})
  endforeach()
  list(JOIN exports "\n" exports)
  file(CONFIGURE OUTPUT pccl.def CONTENT "${exports}\n")
  target_sources(pccl PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/pccl.def)
  install(FILES ${PCCL_PORT_LIBRARIES} DESTINATION ${CMAKE_INSTALL_BINDIR} COMPONENT pccl)
endif()

# The linker driver of a C program does not add the C++ run-time library, so it is listed here.
target_link_libraries(pccl_static INTERFACE $<BUILD_INTERFACE:${pccl_dependencies}>)
foreach(library ${PCCL_SYSTEM_LIBRARIES})
  string(TOUPPER ${library} upper)
  target_link_libraries(pccl_static INTERFACE $<INSTALL_INTERFACE:PkgConfig::PCCL_${upper}>)
endforeach()
target_link_libraries(pccl_static INTERFACE $<INSTALL_INTERFACE:Threads::Threads> $<INSTALL_INTERFACE:stdc++> $<INSTALL_INTERFACE:m>)

# A program that contains the library finds libpccl_sodium.so through its run path.
set(pc_run_path "")
if(PCCL_SODIUM_FILE AND LINUX)
  set(pc_run_path " -Wl,-rpath,\${libdir}")
  target_link_options(pccl_static INTERFACE "$<INSTALL_INTERFACE:LINKER:-rpath,$<INSTALL_PREFIX>/${CMAKE_INSTALL_LIBDIR}>")
  if(NOT PROJECT_IS_TOP_LEVEL AND NOT SKBUILD)
    target_link_options(pccl_static INTERFACE "$<BUILD_INTERFACE:LINKER:-rpath,${CMAKE_LIBRARY_OUTPUT_DIRECTORY}>")
  endif()
endif()

# ---------------------------------------------------------------------------------------------------------------- install --
# `cmake --install <build> --component NAME` needs no tool or example built:
#   pccl-runtime  the shared library, with which programs run
#   pccl-dev      the other files, with which programs are built
#   pccl          both
set(pccl_package_dir ${CMAKE_INSTALL_LIBDIR}/cmake/pccl)
configure_package_config_file(${PROJECT_SOURCE_DIR}/cmake/pcclConfig.cmake.in ${PROJECT_BINARY_DIR}/pcclConfig.cmake
                              INSTALL_DESTINATION ${pccl_package_dir})
write_basic_package_version_file(${PROJECT_BINARY_DIR}/pcclConfigVersion.cmake COMPATIBILITY SameMajorVersion)

# pccl.pc derives its prefix from its own path, so that an installed tree can be moved.
set(pc_dir ${CMAKE_INSTALL_LIBDIR}/pkgconfig)
file(RELATIVE_PATH pc_prefix /prefix/${pc_dir} /prefix)
string(REGEX REPLACE "/$" "" pc_prefix "${pc_prefix}")
list(TRANSFORM PCCL_SYSTEM_LIBRARIES PREPEND "-l" OUTPUT_VARIABLE pc_private)
list(JOIN pc_private " " pc_private)
configure_file(${PROJECT_SOURCE_DIR}/cmake/pccl.pc.in ${PROJECT_BINARY_DIR}/pccl.pc @ONLY)

install(TARGETS pccl EXPORT pccl-targets LIBRARY COMPONENT pccl)
install(TARGETS pccl_static EXPORT pccl-static-targets ARCHIVE COMPONENT pccl)
# A full installation has these files through the component pccl.
install(TARGETS pccl LIBRARY COMPONENT pccl-runtime NAMELINK_COMPONENT pccl-dev EXCLUDE_FROM_ALL)
install(TARGETS pccl_static ARCHIVE COMPONENT pccl-dev EXCLUDE_FROM_ALL)
if(TARGET pccl_cuda)
  install(TARGETS pccl_cuda LIBRARY DESTINATION ${CMAKE_INSTALL_LIBDIR} COMPONENT pccl-runtime EXCLUDE_FROM_ALL)
endif()

function(pccl_install_sodium)
  install(PROGRAMS ${PCCL_SODIUM_FILE} DESTINATION $<IF:$<BOOL:${WIN32}>,${CMAKE_INSTALL_BINDIR},${CMAKE_INSTALL_LIBDIR}> ${ARGN})
  install(FILES ${PCCL_SODIUM_LICENSE} DESTINATION ${CMAKE_INSTALL_DATAROOTDIR}/doc/libpccl${PROJECT_VERSION_MAJOR} ${ARGN})
endfunction()
if(PCCL_SODIUM_FILE)
  pccl_install_sodium(COMPONENT pccl)
  pccl_install_sodium(COMPONENT pccl-runtime EXCLUDE_FROM_ALL)
endif()

function(pccl_install_development_files)
  install(DIRECTORY ${PROJECT_SOURCE_DIR}/include/ DESTINATION ${CMAKE_INSTALL_INCLUDEDIR} ${ARGN} FILES_MATCHING PATTERN "*.h")
  install(EXPORT pccl-targets NAMESPACE pccl:: DESTINATION ${pccl_package_dir} ${ARGN})
  install(EXPORT pccl-static-targets NAMESPACE pccl:: DESTINATION ${pccl_package_dir} ${ARGN})
  install(FILES ${PROJECT_BINARY_DIR}/pcclConfig.cmake ${PROJECT_BINARY_DIR}/pcclConfigVersion.cmake DESTINATION ${pccl_package_dir}
          ${ARGN})
  install(FILES ${PROJECT_BINARY_DIR}/pccl.pc DESTINATION ${pc_dir} ${ARGN})
endfunction()
pccl_install_development_files(COMPONENT pccl)
pccl_install_development_files(COMPONENT pccl-dev EXCLUDE_FROM_ALL)
