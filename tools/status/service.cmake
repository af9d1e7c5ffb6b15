# The server of the status page, as the target pccl_status_service. pccl-master and the Python package both contain it, and the
# package can be built without the tools, so each of them includes this file.
include_guard(GLOBAL)

if(NOT PCCL_PORT_DEPS)
  find_package(PkgConfig REQUIRED)
  pkg_check_modules(HTTPLIB IMPORTED_TARGET GLOBAL cpp-httplib)
  if(NOT HTTPLIB_FOUND)  # outside Debian, it is one header
    find_path(HTTPLIB_INCLUDE httplib.h REQUIRED)
    add_library(PkgConfig::HTTPLIB INTERFACE IMPORTED GLOBAL)
    target_include_directories(PkgConfig::HTTPLIB INTERFACE ${HTTPLIB_INCLUDE})
    target_compile_definitions(PkgConfig::HTTPLIB INTERFACE CPPHTTPLIB_OPENSSL_SUPPORT)
  endif()
  find_package(nlohmann_json REQUIRED)
endif()

# The page is compiled into the server.
file(READ ${PCCL_PAGE} PAGE)
file(CONFIGURE OUTPUT ${CMAKE_CURRENT_BINARY_DIR}/status/page.h @ONLY
     CONTENT "// Made from tools/status/page.html.\n#pragma GCC system_header  // for the length of the text\nconst char *const kPage = R\"page(@PAGE@)page\";\n")

add_library(pccl_status_service OBJECT ${CMAKE_CURRENT_LIST_DIR}/service.cc)
cmake_path(GET CMAKE_CURRENT_LIST_DIR PARENT_PATH folder_of_tools)
target_include_directories(pccl_status_service PUBLIC ${folder_of_tools} PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
target_link_libraries(pccl_status_service PRIVATE pccl_tls PkgConfig::HTTPLIB nlohmann_json::nlohmann_json)
pccl_compile_quickly(pccl_status_service)
