# The deterministic simulator: real protocol state machines in a modelled world.
file(GLOB sim_sources CONFIGURE_DEPENDS *.cc checkers/*.cc)
list(FILTER sim_sources EXCLUDE REGEX "(_test|pccl_sim)\\.cc$")
add_library(pccl_simulator STATIC ${sim_sources})
pccl_compile_together(pccl_simulator transcript.cc)
target_compile_options(pccl_simulator PRIVATE $<$<CONFIG:Release>:-O1>)
target_include_directories(pccl_simulator PUBLIC ${CMAKE_CURRENT_SOURCE_DIR}/.. ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR}/tools)
target_link_libraries(pccl_simulator PUBLIC pccl_options pccl_base pccl_wire pccl_topology pccl_collective pccl_protocol)

# GCC 12 warns of its own string concatenation (its bug 105651).
target_compile_options(pccl_simulator PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-restrict>)

add_executable(pccl-sim pccl_sim.cc)
pccl_optimize_less(pccl-sim)
target_link_libraries(pccl-sim PRIVATE pccl_simulator pccl_base pccl_wire pccl_topology pccl_collective pccl_protocol)
add_test(NAME sim.crowd COMMAND pccl-sim --peers 200)
add_test(NAME sim.storm COMMAND pccl-sim --peers 200 --storm)
set_tests_properties(sim.crowd sim.storm PROPERTIES LABELS sim TIMEOUT 600)

file(GLOB sim_tests CONFIGURE_DEPENDS *_test.cc)
pccl_test(sim_tests ${sim_tests})
target_link_libraries(sim_tests PRIVATE pccl_simulator pccl_base pccl_wire pccl_topology pccl_collective pccl_protocol)
target_compile_definitions(sim_tests PRIVATE SCENARIOS="${CMAKE_CURRENT_SOURCE_DIR}/scenarios")
gtest_discover_tests(sim_tests DISCOVERY_TIMEOUT 60 PROPERTIES LABELS sim TIMEOUT 600)

# The library's trainers over simulated peers. Each unit would spend most of its time on the templates of simulation.h.
pccl_test(sim_trainer_tests trainers/parity_test.cc trainers/late_test.cc trainers/late_parts_test.cc trainers/gossip_test.cc trainers/simulation.cc
           trainers/last_round_test.cc trainers/catch_up_test.cc trainers/lineage_test.cc trainers/program_test.cc
           trainers/handover_test.cc trainers/fleet_test.cc trainers/short_delay_test.cc trainers/planned_test.cc trainers/ledger_test.cc
           trainers/any_fleet_test.cc trainers/epochs_test.cc trainers/epochs_rate_test.cc
           trainers/epochs_division_test.cc trainers/epochs_shards_test.cc trainers/epochs_passes_test.cc trainers/record_test.cc trainers/transcript_test.cc trainers/collectives.cc trainers/point_to_point.cc trainers/mail.cc
           PRECOMPILE <gmock/gmock.h> trainers/simulation.h)
target_link_libraries(sim_trainer_tests PRIVATE pccl_simulator pccl_base pccl_wire pccl_topology pccl_collective pccl_protocol pccl_kernel
                      pccl_device pccl_codec pccl_net pccl_tls pccl_master pccl_peer pccl_api pccl_train)
pccl_compile_together(sim_trainer_tests trainers/catch_up_test.cc trainers/gossip_test.cc trainers/last_round_test.cc
                      trainers/late_test.cc trainers/late_parts_test.cc trainers/lineage_test.cc "trainers/fleet_test.cc trainers/short_delay_test.cc trainers/planned_test.cc"
                      "trainers/program_test.cc trainers/handover_test.cc" "trainers/ledger_test.cc trainers/transcript_test.cc"
                      trainers/record_test.cc "trainers/epochs_test.cc trainers/epochs_rate_test.cc trainers/epochs_division_test.cc trainers/epochs_shards_test.cc trainers/epochs_passes_test.cc trainers/any_fleet_test.cc")
pccl_compile_together(sim_tests)
target_compile_definitions(sim_trainer_tests PRIVATE PCCL_DOCS="${PROJECT_SOURCE_DIR}/docs"
                           PCCL_TRANSCRIPTS="${CMAKE_CURRENT_SOURCE_DIR}/trainers/transcripts")
target_compile_options(sim_trainer_tests PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-restrict>)
gtest_discover_tests(sim_trainer_tests DISCOVERY_TIMEOUT 60 PROPERTIES LABELS sim TIMEOUT 600)
# Again with states that count as large. The tests of catching up have no other, and gossip has one path.
gtest_discover_tests(sim_trainer_tests TEST_PREFIX large. TEST_FILTER "-*CatchUp*:LargeState.*:AnyFleet.*:*/Gossip*.*:Handover.*:*SixtyFour*:QuantizedSum.*:SampleAccount.*:Schedules.*" DISCOVERY_TIMEOUT 60
                     PROPERTIES LABELS sim TIMEOUT 600 ENVIRONMENT PCCL_SIM_PATH=large)

add_test(NAME mutations.apply COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/mutations.py --check)
set_tests_properties(mutations.apply PROPERTIES LABELS unit TIMEOUT 180)
