# Attacks on the TLS of real processes on loopback, while a run reduces.
if(NOT TARGET pccl_harness)
  return()
endif()

# The library exports only pccl*. The tests make their own keys, certificates and messages.
file(GLOB tools CONFIGURE_DEPENDS *.cc)
list(FILTER tools EXCLUDE REGEX "(_test|key_log)\\.cc$")
add_library(pccl_attacks STATIC ${tools} ${PROJECT_SOURCE_DIR}/src/master/key_folder.cc)
pccl_optimize_less(pccl_attacks)
pccl_compile_together(pccl_attacks)
target_include_directories(pccl_attacks PUBLIC ${CMAKE_CURRENT_SOURCE_DIR} ${PROJECT_SOURCE_DIR}/tests)
target_link_libraries(pccl_attacks PUBLIC pccl_harness pccl_base pccl_wire pccl_kernel pccl_net pccl_tls)

set(security_timeout 90)
if(PCCL_SANITIZE)
  set(security_timeout 400)
endif()

file(GLOB security_tests CONFIGURE_DEPENDS *_test.cc)
add_executable(security_tests ${security_tests})
pccl_test_program(security_tests)
pccl_compile_together(security_tests)
target_link_libraries(security_tests PRIVATE pccl_attacks pccl_base pccl_wire pccl_kernel pccl_net pccl_tls GTest::gtest_main)
add_dependencies(security_tests pccl-test-peer pccl-master)
gtest_discover_tests(security_tests
  DISCOVERY_MODE PRE_TEST
  PROPERTIES LABELS security TIMEOUT ${security_timeout} PROCESSORS 2
  ENVIRONMENT PCCL_LOCAL_LINKS=tcp)  # the attacks are on TCP

# Links have AEGIS records above, so their attacks run once more with TLS records. Control connections have these in any case.
gtest_discover_tests(security_tests
  DISCOVERY_MODE PRE_TEST TEST_PREFIX tls_records. TEST_LIST with_tls_records
  TEST_FILTER *.LinkIsMadeAgain/*:*BadTag.*:Capture.ContainsNoWeights:LinkIdentity.*:StrippedTls.PeersRefusePlainLinks:Relay.Forged*
  PROPERTIES LABELS security TIMEOUT ${security_timeout} PROCESSORS 2
  ENVIRONMENT PCCL_LOCAL_LINKS=tcp ENVIRONMENT_MODIFICATION PCCL_RECORDS=set:tls)
