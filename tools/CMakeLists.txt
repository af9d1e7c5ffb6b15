# Programs for users: pccl-master, the membership service, and pccl-perf, the measurement. Both use the public API.
if(NOT PCCL_PORT_DEPS)
  find_package(CLI11 REQUIRED)
  find_package(nlohmann_json REQUIRED)
  set(CURSES_NEED_WIDE TRUE)
  find_package(Curses REQUIRED)
endif()
include(${CMAKE_CURRENT_SOURCE_DIR}/status/service.cmake)
find_package(Threads REQUIRED)
link_libraries(Threads::Threads)  # before glibc 2.34, as in the wheels, the C library does not have them

# Gives a program further names. Windows gets copies.
function(pccl_also_named program)
  foreach(name ${ARGN})
    set(file ${name}${CMAKE_EXECUTABLE_SUFFIX})
    add_custom_command(TARGET ${program} POST_BUILD VERBATIM WORKING_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}
                       COMMAND ${CMAKE_COMMAND} -E $<IF:$<PLATFORM_ID:Windows>,copy,create_symlink> $<TARGET_FILE_NAME:${program}> ${file})
    install(FILES $<TARGET_FILE_DIR:${program}>/${file} DESTINATION ${CMAKE_INSTALL_BINDIR})
  endforeach()
endfunction()

add_subdirectory(common)
add_subdirectory(ha)

# The library exports only pccl*. The other objects that the program needs are linked in again.
add_executable(pccl-master master.cc master_tokens.cc ${PROJECT_SOURCE_DIR}/src/api/listen_address.cc
               ${PROJECT_SOURCE_DIR}/src/master/tokens.cc ${PCCL_MANIFEST})
target_link_libraries(pccl-master PRIVATE pccl_status_service pccl_ha PkgConfig::SQLITE3 CLI11::CLI11)
target_include_directories(pccl-master PRIVATE ${CMAKE_CURRENT_SOURCE_DIR})
install(TARGETS pccl-master RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
# One program with four names: three views, and changes to the run.
add_executable(pccl-status status/main.cc status/order.cc status/view.cc ${PCCL_MANIFEST})
if(LINUX)
  target_sources(pccl-status PRIVATE status/top.cc)
endif()
target_include_directories(pccl-status PRIVATE ${CMAKE_CURRENT_SOURCE_DIR} ${PROJECT_SOURCE_DIR}/src ${CURSES_INCLUDE_DIRS})
target_link_libraries(pccl-status PRIVATE pccl_base pccl::pccl CLI11::CLI11 nlohmann_json::nlohmann_json ${CURSES_LIBRARIES})
install(TARGETS pccl-status RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
pccl_also_named(pccl-status pccl-events pccl-top pccl-ctl)

if(LINUX)
  add_executable(pccl-relay relay.cc)
  target_include_directories(pccl-relay PRIVATE ${CMAKE_CURRENT_SOURCE_DIR} ${PROJECT_SOURCE_DIR}/src)
  target_link_libraries(pccl-relay PRIVATE pccl_base pccl::pccl CLI11::CLI11)
  install(TARGETS pccl-relay RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})

  add_executable(pccl-trace trace.cc)
  target_include_directories(pccl-trace PRIVATE ${CMAKE_CURRENT_SOURCE_DIR} ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR}/include)
  target_link_libraries(pccl-trace PRIVATE pccl_base CLI11::CLI11 nlohmann_json::nlohmann_json)
  install(TARGETS pccl-trace RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})

  file(READ run/_pccl_share.py SHARE)
  file(READ run/_pccl_launchers.py LAUNCHERS)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS run/_pccl_share.py run/_pccl_launchers.py)
  file(CONFIGURE OUTPUT ${CMAKE_CURRENT_BINARY_DIR}/run/python_modules.h @ONLY
       CONTENT "// Made from tools/run/*.py.
const char *const kShareModule = R\"py(@SHARE@)py\";
const char *const kLaunchersModule = R\"py(@LAUNCHERS@)py\";\n")
  add_executable(pccl-run run.cc run/clouds.cc run/descendants.cc run/host.cc run/notice.cc run/settings.cc)
  target_include_directories(pccl-run PRIVATE ${CMAKE_CURRENT_SOURCE_DIR} ${CMAKE_CURRENT_BINARY_DIR} ${PROJECT_SOURCE_DIR}/src)
  target_link_libraries(pccl-run PRIVATE pccl_common pccl_base pccl_tls CLI11::CLI11 PkgConfig::HTTPLIB OpenSSL::SSL nlohmann_json::nlohmann_json)
  install(TARGETS pccl-run RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
  install(PROGRAMS notices/aws notices/azure notices/gcp DESTINATION ${CMAKE_INSTALL_DATADIR}/pccl/notices)

  add_executable(pccl-doctor doctor/main.cc doctor/checks.cc doctor/gpu.cc doctor/links.cc)
  target_include_directories(pccl-doctor PRIVATE ${CMAKE_CURRENT_SOURCE_DIR} ${PROJECT_SOURCE_DIR}/src)
  target_link_libraries(pccl-doctor PRIVATE pccl_common pccl_base pccl_kernel pccl_device pccl_net pccl_tls CLI11::CLI11 nlohmann_json::nlohmann_json)
  install(TARGETS pccl-doctor RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
else()
  foreach(program pccl-relay pccl-trace pccl-run pccl-doctor)
    add_executable(${program} linux_only.c)
    install(TARGETS ${program} RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
  endforeach()
endif()

pccl_compile_quickly(pccl-master pccl-status pccl-relay pccl-trace pccl-run pccl-doctor)
pccl_compile_together(pccl-master master_tokens.cc ../src/master/tokens.cc)
foreach(program pccl-status pccl-run pccl-doctor)
  pccl_compile_together(${program})
endforeach()

# The name of version 1's program.
pccl_also_named(pccl-master ccoip_master)

add_subdirectory(perf)

add_custom_target(pccl-programs)
add_dependencies(pccl-programs pccl-doctor pccl-master pccl-perf pccl-relay pccl-run pccl-status pccl-trace)
# Everything that `cmake --install` needs.
add_custom_target(pccl-installed)
add_dependencies(pccl-installed pccl-programs pccl pccl_static)
if(TARGET pccl_cuda)
  add_dependencies(pccl-installed pccl_cuda)
endif()
