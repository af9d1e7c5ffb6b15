# `make package`: three Debian packages, and one archive with the same files.
install(FILES ${CMAKE_CURRENT_LIST_DIR}/pccl-master.service DESTINATION lib/systemd/system)

set(CPACK_PACKAGE_NAME pccl)
set(CPACK_PACKAGE_VENDOR "The PCCL authors")
set(CPACK_PACKAGE_CONTACT "The PCCL authors <pccl@localhost>")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "Fault-tolerant collective communication over wide areas")
set(CPACK_RESOURCE_FILE_LICENSE ${PROJECT_SOURCE_DIR}/LICENSE)
set(CPACK_PACKAGING_INSTALL_PREFIX /usr)
set(CPACK_STRIP_FILES ON)
set(CPACK_GENERATOR DEB TGZ)
set(CPACK_OUTPUT_FILE_PREFIX packages)

set(CPACK_COMPONENTS_ALL pccl-runtime pccl-dev tools)
set(CPACK_COMPONENTS_GROUPING IGNORE)
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS_PRIVATE_DIRS ${PROJECT_BINARY_DIR}/lib)
set(CPACK_DEBIAN_PACKAGE_SECTION libs)

set(library libpccl${PROJECT_VERSION_MAJOR})
set(CPACK_DEBIAN_PCCL-RUNTIME_PACKAGE_NAME ${library})
set(CPACK_COMPONENT_PCCL-RUNTIME_DESCRIPTION "The shared library.")

set(CPACK_DEBIAN_PCCL-DEV_PACKAGE_NAME libpccl-dev)
set(CPACK_DEBIAN_PCCL-DEV_PACKAGE_SECTION libdevel)
set(CPACK_DEBIAN_PCCL-DEV_PACKAGE_DEPENDS "${library} (= ${PROJECT_VERSION})")
set(CPACK_DEBIAN_PCCL-DEV_PACKAGE_RECOMMENDS "libhwy-dev, libsqlite3-dev, libssl-dev, libuv1-dev, libzstd-dev")
set(CPACK_COMPONENT_PCCL-DEV_DESCRIPTION "Headers, the static library, a CMake package and pkg-config.")

set(CPACK_DEBIAN_TOOLS_PACKAGE_NAME pccl)
set(CPACK_DEBIAN_TOOLS_PACKAGE_SECTION net)
set(CPACK_DEBIAN_TOOLS_PACKAGE_DEPENDS "${library} (= ${PROJECT_VERSION})")
set(CPACK_DEBIAN_TOOLS_PACKAGE_SUGGESTS "curl, python3")
set(CPACK_DEBIAN_TOOLS_PACKAGE_CONTROL_EXTRA ${CMAKE_CURRENT_LIST_DIR}/postinst ${CMAKE_CURRENT_LIST_DIR}/prerm
                                             ${CMAKE_CURRENT_LIST_DIR}/postrm)
set(CPACK_COMPONENT_TOOLS_DESCRIPTION "The master, with a systemd unit, and the command-line tools.")
include(CPack)
