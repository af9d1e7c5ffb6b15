# Real processes on loopback through the C API. Each *_test.cc is one executable; the peers that it drives are pccl-test-peer.
if(NOT TARGET pccl-master)
  return()
endif()
find_package(nlohmann_json REQUIRED)
if(NOT TARGET pccl_common)
  add_subdirectory(${PROJECT_SOURCE_DIR}/tools/common ${PROJECT_BINARY_DIR}/tools/common)
endif()

file(GLOB peer_sources CONFIGURE_DEPENDS peer/*.cc)
add_library(pccl_test_peer OBJECT ${peer_sources})
pccl_compile_together(pccl_test_peer peer/shard_calls.cc)
target_include_directories(pccl_test_peer PUBLIC ${CMAKE_CURRENT_SOURCE_DIR})
target_link_libraries(pccl_test_peer PUBLIC pccl_common nlohmann_json::nlohmann_json Threads::Threads)
add_executable(pccl-test-peer)
target_link_libraries(pccl-test-peer PRIVATE pccl_test_peer)

# The same peer with the buffers of all reduces in the memory of a simulated device.
file(GLOB device_peer_sources CONFIGURE_DEPENDS device_peer/*.cc)
add_executable(pccl-test-device-peer ${device_peer_sources})
target_link_libraries(pccl-test-device-peer PRIVATE pccl_test_peer pccl_simulated_device)
foreach(call AllReduceWithOptions AllReduceAsync AllReduceAsyncWithOptions AwaitAsyncReduce AwaitAsyncReduceWithReport
        AllReduceMultipleWithRetry ReduceScatter AllGather ReduceScatterAsync AllGatherAsync)
  target_link_options(pccl-test-device-peer PRIVATE LINKER:--wrap=pccl${call})
endforeach()
target_link_options(pccl-test-device-peer PRIVATE LINKER:--wrap=pccl_test_die_at)

file(GLOB harness_sources CONFIGURE_DEPENDS harness/*.cc)
add_library(pccl_harness STATIC ${harness_sources})
pccl_compile_together(pccl_harness)
pccl_optimize_less(pccl_harness)
target_include_directories(pccl_harness PUBLIC ${CMAKE_CURRENT_SOURCE_DIR})
target_link_libraries(pccl_harness PUBLIC pccl_common nlohmann_json::nlohmann_json GTest::gmock GTest::gtest Threads::Threads)

# Sanitizers slow all tests down, so these have longer limits. harness/sanitized.h has the limits inside the tests.
set(integration_timeout 90)
if(PCCL_SANITIZE)
  target_compile_definitions(pccl_harness PUBLIC PCCL_SANITIZED)
  set(integration_timeout 400)
endif()

# Peers on one host use shared memory. These tests also run over TCP, as between hosts.
set(also_over_tcp fault_test kill_test reduce_test repair_test restart_test shared_state_test)

file(GLOB integration_tests CONFIGURE_DEPENDS *_test.cc)
foreach(source ${integration_tests})
  get_filename_component(name ${source} NAME_WE)
  set(target integration_${name})
  add_executable(${target} ${source})
  pccl_test_program(${target})
  target_link_libraries(${target} PRIVATE pccl_harness)
  if(NOT name STREQUAL "arguments_test")  # has its own main()
    target_link_libraries(${target} PRIVATE GTest::gtest_main)
  endif()
  add_dependencies(${target} pccl-test-peer pccl-test-device-peer pccl-master pccl-perf)
  gtest_discover_tests(${target}
    DISCOVERY_MODE PRE_TEST
    PROPERTIES LABELS integration TIMEOUT ${integration_timeout} PROCESSORS 2)
  if(name IN_LIST also_over_tcp)
    gtest_discover_tests(${target}
      TEST_PREFIX tcp.
      TEST_LIST ${target}_over_tcp
      DISCOVERY_MODE PRE_TEST
      PROPERTIES LABELS integration TIMEOUT ${integration_timeout} PROCESSORS 2 ENVIRONMENT PCCL_LOCAL_LINKS=tcp)
  endif()
endforeach()

# Each test below runs many of the cases above, one after the other.
math(EXPR series_timeout "3 * ${integration_timeout}")

# Losses and repairs while workers have the chunks.
function(pccl_workers_test name filter)
  add_test(NAME workers.${name} COMMAND integration_${name}_test --gtest_filter=${filter})
  set_tests_properties(workers.${name} PROPERTIES LABELS integration TIMEOUT ${series_timeout} PROCESSORS 2
                       ENVIRONMENT "PCCL_LOCAL_LINKS=tcp;PCCL_IO_THREADS=4")
endfunction()
pccl_workers_test(repair *)
pccl_workers_test(kill Kill.LargeReduce*)

foreach(test device_reduce device_state)
  target_link_libraries(integration_${test}_test PRIVATE pccl_simulated_device)
endforeach()

# The tests of reduces with buffers in the memory of a simulated device, at all peers or at half of them: peers of both kinds hold
# the same bits.
function(pccl_device_test name peers filter)
  add_test(NAME device.${name} COMMAND integration_${name}_test --gtest_filter=${filter})
  set_tests_properties(device.${name} PROPERTIES LABELS integration TIMEOUT ${series_timeout} PROCESSORS 2
                       ENVIRONMENT PCCL_TEST_DEVICE=${peers})
endfunction()
pccl_device_test(reduce_matrix half Peers/ReduceMatrix.*/3)
pccl_device_test(shard half Peers/ShardMatrix.*/3Peers_*)
pccl_device_test(one_hop half *-OneHop.ErrorOf*:OneHop.MemoryHeld*:Peers/OneHopMatrix.*/8)
pccl_device_test(hierarchical half *-Hierarchical.MemoryHeld*:Sites/HierarchicalMatrix.*/aabbcc)
pccl_device_test(quantization half *)
pccl_device_test(feedback half *-ErrorFeedback.ReturnsAll*)
pccl_device_test(repair all *)
pccl_device_test(kill all Kill.LargeReduces*:Kill.LargeOneHop*:Kill.OneHopReduceScattersSurvive)
