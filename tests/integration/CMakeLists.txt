# Real processes on loopback through the C API. The peers that the tests drive are pccl-test-peer.
if(NOT TARGET pccl-master)
  return()
endif()
find_package(nlohmann_json REQUIRED)
if(NOT TARGET pccl_common)
  add_subdirectory(${PROJECT_SOURCE_DIR}/tools/common ${PROJECT_BINARY_DIR}/tools/common)
endif()

file(GLOB peer_sources CONFIGURE_DEPENDS peer/*.cc)
add_library(pccl_test_peer OBJECT ${peer_sources})
pccl_compile_together(pccl_test_peer peer/shard_calls.cc peer/death.cc)  # --wrap below changes only calls between units
pccl_compile_quickly(pccl_test_peer)
target_include_directories(pccl_test_peer PUBLIC ${CMAKE_CURRENT_SOURCE_DIR})
target_link_libraries(pccl_test_peer PUBLIC pccl_common nlohmann_json::nlohmann_json Threads::Threads)
add_executable(pccl-test-peer)
target_link_libraries(pccl-test-peer PRIVATE pccl_test_peer)

# The same peer with the buffers of all reduces in the memory of a simulated device.
file(GLOB device_peer_sources CONFIGURE_DEPENDS device_peer/*.cc)
add_executable(pccl-test-device-peer ${device_peer_sources})
pccl_compile_together(pccl-test-device-peer)
pccl_compile_quickly(pccl-test-device-peer)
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

# Makes a program of the named *_test.cc, which leave the list `other_tests`.
file(GLOB other_tests CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} *_test.cc)
set(properties LABELS integration TIMEOUT ${integration_timeout} PROCESSORS 2)
function(pccl_integration_tests target)
  add_executable(${target} ${ARGN})
  pccl_test_program(${target})
  target_link_libraries(${target} PRIVATE pccl_harness GTest::gtest_main)
  add_dependencies(${target} pccl-test-peer pccl-test-device-peer pccl-master)
  gtest_discover_tests(${target} DISCOVERY_MODE PRE_TEST PROPERTIES ${properties})
  list(REMOVE_ITEM other_tests ${ARGN})
  set(other_tests ${other_tests} PARENT_SCOPE)
endfunction()

# Peers on one host use shared memory. These tests also run over TCP, as between hosts.
pccl_integration_tests(integration_fault_tests fault_test.cc kill_test.cc reduce_test.cc repair_test.cc restart_test.cc shared_state_test.cc)
pccl_compile_together(integration_fault_tests restart_test.cc)
gtest_discover_tests(integration_fault_tests TEST_PREFIX tcp. TEST_LIST over_tcp DISCOVERY_MODE PRE_TEST
                     PROPERTIES ${properties} ENVIRONMENT PCCL_LOCAL_LINKS=tcp)

# A process looks for its device's library once, so these tests share none with the others.
pccl_integration_tests(integration_device_tests device_reduce_test.cc device_state_test.cc)
target_link_libraries(integration_device_tests PRIVATE pccl_simulated_device)

pccl_integration_tests(integration_arguments_tests arguments_test.cc)  # its main() makes calls before pcclInit

pccl_integration_tests(integration_tests ${other_tests})
pccl_compile_together(integration_tests "memory_test.cc shard_test.cc" state_fault_test.cc)
add_dependencies(integration_tests pccl-perf)

# Each test below runs many of the cases above, one after the other.
math(EXPR series_timeout "3 * ${integration_timeout}")
function(pccl_series name program filter environment)
  add_test(NAME ${name} COMMAND ${program} --gtest_filter=${filter})
  set_tests_properties(${name} PROPERTIES LABELS integration TIMEOUT ${series_timeout} PROCESSORS 2 ENVIRONMENT "${environment}"
                       FAIL_REGULAR_EXPRESSION " 0 tests from")  # GoogleTest accepts a filter that selects nothing
endfunction()

# Losses and repairs while workers have the chunks.
set(workers PCCL_LOCAL_LINKS=tcp PCCL_IO_THREADS=4)
set(repairs Kinds/Repair.*:Repairs.*)
pccl_series(workers.repair integration_fault_tests ${repairs} "${workers}")
pccl_series(workers.kill integration_fault_tests Kill.LargeReduce* "${workers}")
pccl_series(workers.several_hops integration_fault_tests Kill.LargeOneHop*:Kill.LargeHierarchical* "${workers}")
pccl_series(workers.losses integration_tests OneHop.Loss*:Hierarchical.Loss*:Hierarchical.BuffersBeyond* PCCL_IO_THREADS=4)
pccl_series(workers.parts integration_tests WithParts.Quantized* "${workers}")
pccl_series(workers.compression integration_tests Compression.Large*:Compression.SharedState* "${workers}")

# The tests of reduces with buffers in the memory of a simulated device, at all peers or at half of them: peers of both kinds hold
# the same bits.
set(half PCCL_TEST_DEVICE=half)
set(chunks PCCL_TEST_CHUNKS=1)
pccl_series(device.reduce_matrix integration_tests Peers/ReduceMatrix.*/3 ${half})
pccl_series(device.shard integration_tests Peers/ShardMatrix.*/3Peers_* ${half})
pccl_series(device.one_hop integration_tests
            OneHop.*:Peers/OneHopMatrix.*-OneHop.ErrorOf*:OneHop.MemoryHeld*:Peers/OneHopMatrix.*/8 "${half};${chunks}")
pccl_series(device.hierarchical integration_tests
            Hierarchical.*:Tree.*:Sites/HierarchicalMatrix.*-Hierarchical.MemoryHeld*:Sites/HierarchicalMatrix.*/aabbcc "${half};${chunks}")
pccl_series(device.quantization integration_tests Quantization.*:EightBits/QuantizationError.* ${half})
pccl_series(device.feedback integration_tests ErrorFeedback.*:CallersResidual.*-ErrorFeedback.ReturnsAll* ${half})
pccl_series(device.repair integration_fault_tests ${repairs} "PCCL_TEST_DEVICE=all;${chunks}")
pccl_series(device.kill integration_fault_tests Kill.LargeReduces*:Kill.LargeOneHop*:Kill.OneHopReduceScattersSurvive PCCL_TEST_DEVICE=all)
