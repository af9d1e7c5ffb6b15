# pccl-churn runs trainers that die, stop and join at random, for any time.
if(NOT TARGET pccl_common)
  add_subdirectory(${PROJECT_SOURCE_DIR}/tools/common ${PROJECT_BINARY_DIR}/tools/common)
endif()
find_package(CLI11 REQUIRED)

add_executable(pccl-churn churn/main.cc churn/auto_trainer.cc churn/conductor.cc churn/diloco_trainer.cc churn/lineage_trainer.cc
                          churn/master_process.cc churn/trainer.cc churn/usage.cc)
target_include_directories(pccl-churn PRIVATE ${CMAKE_CURRENT_SOURCE_DIR})
target_link_libraries(pccl-churn PRIVATE pccl_common CLI11::CLI11 Threads::Threads)

set(seeded sh -c [[exec "$0" "$@" --seed "${PCCL_FIRST_SEED:-1}"]])
add_test(NAME stress.churn COMMAND ${seeded} $<TARGET_FILE:pccl-churn> --minutes 1 --peers 5)
add_test(NAME stress.churn_master_process COMMAND ${seeded} $<TARGET_FILE:pccl-churn> --minutes 0.25 --peers 3 --master-process)
add_test(NAME stress.churn_master_restart COMMAND ${seeded} $<TARGET_FILE:pccl-churn> --minutes 0.25 --endurance --rest-ms 20)
set_tests_properties(stress.churn stress.churn_master_process stress.churn_master_restart PROPERTIES LABELS stress TIMEOUT 150 PROCESSORS 2)
set_tests_properties(stress.churn_master_process PROPERTIES ENVIRONMENT "PCCL_LOCAL_LINKS=tcp;PCCL_IO_THREADS=4")

# Outages, checkpoints and saves in a random order, with a state that a newcomer receives at once and with one that it fetches.
add_test(NAME stress.lineage_small COMMAND ${seeded} ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/lineage_test.py --build ${PROJECT_BINARY_DIR} --parameters 1000)
add_test(NAME stress.lineage_large COMMAND ${seeded} ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/lineage_test.py --build ${PROJECT_BINARY_DIR})
set_tests_properties(stress.lineage_small stress.lineage_large PROPERTIES LABELS stress TIMEOUT 240)

# Many processes on this host that join at once.
add_executable(pccl-crowd crowd/main.cc)
target_link_libraries(pccl-crowd PRIVATE pccl_common CLI11::CLI11 Threads::Threads)
add_test(NAME stress.crowd COMMAND pccl-crowd --peers 64 --exchange --kill 4 --operations 10 --limit 120)
set_tests_properties(stress.crowd PROPERTIES LABELS stress TIMEOUT 150 PROCESSORS 2)

# An average loses a member near its end, in the wide-area lab. The test uses a small buffer; docs/results/reliability.md has the figures of a
# large one.
find_package(nlohmann_json REQUIRED)
add_executable(pccl-repair-member repair/member.cc)
target_link_libraries(pccl-repair-member PRIVATE pccl_common CLI11::CLI11 nlohmann_json::nlohmann_json Threads::Threads)
add_test(NAME netlab.repair COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/repair_lab.py --build ${PROJECT_BINARY_DIR}
                                    --on-peer-loss repair --size 256 --at-most 0.25)
set_tests_properties(netlab.repair PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=${PROJECT_BINARY_DIR}/bin/netlab-forwarder")

# Effects of the loss of hubs, leaves or links on graphs of neighbours; docs/results/training-tables.txt has the figures.
add_executable(pccl-graph-losses graphs/main.cc)
target_include_directories(pccl-graph-losses PRIVATE ${PROJECT_SOURCE_DIR}/src)
target_link_libraries(pccl-graph-losses PRIVATE pccl_options pccl_base pccl_wire pccl_topology CLI11::CLI11)
foreach(graph barabasi-albert random)
  add_test(NAME graphs.losses_are_mended.${graph} COMMAND pccl-graph-losses --graph ${graph} --degree 3)
  set_tests_properties(graphs.losses_are_mended.${graph} PROPERTIES LABELS unit TIMEOUT ${unit_timeout})
endforeach()

foreach(program pccl-crowd pccl-repair-member pccl-graph-losses)
  pccl_optimize_less(${program})
endforeach()
pccl_compile_together(pccl-churn)
pccl_compile_quickly(pccl-churn)
set_source_files_properties(churn/main.cc PROPERTIES COMPILE_OPTIONS -O0)
