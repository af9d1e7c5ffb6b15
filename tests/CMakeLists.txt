# README.md explains the labels: unit, sim, fuzz, integration, security, install, compat, released, python, stress, netlab.
if(WIN32)
  include(ports/windows.cmake)
else()
  find_package(GTest REQUIRED)
  find_package(nlohmann_json REQUIRED)
endif()
find_package(Python3 REQUIRED COMPONENTS Interpreter)
include(GoogleTest)
# `make python` installs matplotlib into the environment of the build folder.
set(python_that_draws ${PROJECT_SOURCE_DIR}/build/venv/bin/python)
if(NOT EXISTS ${python_that_draws})
  set(python_that_draws ${Python3_EXECUTABLE})
endif()

# Test code takes longer to compile than to run, and the optimizer takes half of that time. The code under test stays optimized.
function(pccl_optimize_less target)
  target_compile_options(${target} PRIVATE $<$<CONFIG:Release>:-O0>)
  if(PCCL_SANITIZE)  # with -O0, the sanitizers would check every local variable
    target_compile_options(${target} PRIVATE -Og -DXXH_NO_INLINE_HINTS=1)
  endif()
endfunction()

# GoogleTest, JSON and the standard library are parsed once for all test programs.
file(CONFIGURE OUTPUT empty.cc CONTENT "")
add_executable(pccl_test_headers EXCLUDE_FROM_ALL ${CMAKE_CURRENT_BINARY_DIR}/empty.cc)
pccl_optimize_less(pccl_test_headers)
target_link_libraries(pccl_test_headers PRIVATE pccl_options GTest::gmock GTest::gtest_main nlohmann_json::nlohmann_json Threads::Threads)
target_precompile_headers(pccl_test_headers PRIVATE <gmock/gmock.h> <gtest/gtest.h> <nlohmann/json.hpp> <algorithm> <chrono>
                          <condition_variable> <deque> <filesystem> <future> <optional> <random> <span> <thread> <variant>)

# Further arguments are headers that the program precompiles for itself, instead of the shared ones.
function(pccl_test_program target)
  pccl_optimize_less(${target})
  if(PCCL_UNITY_BUILD AND ARGN)
    target_precompile_headers(${target} PRIVATE ${ARGN})
  elseif(PCCL_UNITY_BUILD)  # without it, a missing #include is noticed
    target_precompile_headers(${target} REUSE_FROM pccl_test_headers)
  endif()
endfunction()

function(pccl_test name)
  cmake_parse_arguments(PARSE_ARGV 1 given "" "" PRECOMPILE)
  add_executable(${name} ${given_UNPARSED_ARGUMENTS})
  pccl_test_program(${name} ${given_PRECOMPILE})
  target_include_directories(${name} PRIVATE ${PROJECT_SOURCE_DIR}/src ${CMAKE_CURRENT_SOURCE_DIR})
  target_link_libraries(${name} PRIVATE pccl_options GTest::gmock GTest::gtest_main Threads::Threads)
endfunction()

# One executable per layer from unit/<layer>_*_test.cc, linked with the layer and the layers that it may use. A layer can be tested
# while other layers do not build.
function(pccl_unit_tests layer)
  file(GLOB sources CONFIGURE_DEPENDS unit/${layer}_*_test.cc unit/${layer}_test.cc)
  if(WIN32)
    list(FILTER sources EXCLUDE REGEX "${not_on_windows}")
  endif()
  if(NOT sources)  # in the part of the tree that tests/sim/mutations.py builds
    return()
  endif()
  pccl_test(${layer}_tests ${sources})
  foreach(used ${ARGN} ${layer})
    target_link_libraries(${layer}_tests PRIVATE pccl_${used})
  endforeach()
  if(WIN32)
    add_dependencies(pccl-unit-tests ${layer}_tests)
    return()
  endif()
  gtest_discover_tests(${layer}_tests DISCOVERY_TIMEOUT 60 PROPERTIES LABELS unit TIMEOUT ${unit_timeout})
endfunction()

set(unit_timeout 120)
if(PCCL_SANITIZE)  # with the thread sanitizer, trainers take minutes
  set(unit_timeout 600)
endif()

set(pure base wire topology collective protocol)
pccl_unit_tests(base)
pccl_unit_tests(wire base)
pccl_unit_tests(topology base)
pccl_unit_tests(collective base wire topology)
pccl_unit_tests(protocol ${pure})
pccl_unit_tests(kernel base)
pccl_unit_tests(device base kernel)
pccl_unit_tests(codec base kernel)
pccl_unit_tests(net base)
pccl_unit_tests(tls base net)
pccl_unit_tests(master ${pure} kernel net tls)
if(TARGET master_tests)
  target_link_libraries(master_tests PRIVATE nlohmann_json::nlohmann_json)
  target_compile_definitions(master_tests PRIVATE PCCL_RELEASED="${CMAKE_CURRENT_SOURCE_DIR}/released")
endif()
pccl_unit_tests(peer ${pure} kernel device codec net tls)
if(TARGET peer_tests)
  target_include_directories(peer_tests PRIVATE ${PROJECT_SOURCE_DIR}/tools)
endif()
pccl_unit_tests(api ${pure} kernel device codec net tls master peer)
pccl_unit_tests(train ${pure} kernel device codec net tls master peer api)

foreach(layer base wire topology collective master api)
  if(TARGET ${layer}_tests)
    pccl_compile_together(${layer}_tests)
  endif()
endforeach()
if(TARGET protocol_tests AND TARGET peer_tests AND TARGET train_tests)
  pccl_compile_together(kernel_tests "unit/kernel_hash_test.cc unit/kernel_quantize_test.cc" unit/kernel_reduce_test.cc)
  if(TARGET device_tests)
    pccl_compile_together(device_tests)
  endif()
  pccl_compile_together(net_tests unit/net_stream_test.cc)
  pccl_compile_together(protocol_tests "unit/protocol_link_claim_test.cc unit/protocol_questions_test.cc")
  pccl_compile_together(tls_tests "unit/tls_private_file_test.cc unit/tls_session_test.cc")
  pccl_compile_together(peer_tests unit/peer_spoiled_buffer_test.cc
      "unit/peer_engine_test.cc unit/peer_invalid_frames_test.cc unit/peer_message_order_test.cc unit/peer_message_transfer_test.cc unit/peer_small_calls_test.cc unit/peer_worked_frames_test.cc")
  pccl_compile_together(train_tests "unit/train_fault_test.cc unit/train_gossip_test.cc unit/train_vector_test.cc"
      "unit/train_device_test.cc unit/train_overlap_test.cc" unit/train_finite_test.cc)
endif()

foreach(target device_tests train_tests)  # these use the simulated device
  if(TARGET ${target} AND NOT WIN32)
    target_link_libraries(${target} PRIVATE pccl_simulated_device)
  endif()
endforeach()

foreach(target wire_tests peer_tests)  # these read the worked examples in docs/
  if(TARGET ${target})
    target_compile_definitions(${target} PRIVATE PCCL_DOCS="${PROJECT_SOURCE_DIR}/docs")
  endif()
endforeach()

if(WIN32)
  return()
endif()

add_test(NAME layers COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/layers.py ${PROJECT_SOURCE_DIR})
add_test(NAME layers.self_test COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/layers.py --self-test)
add_test(NAME cuda.code_fits_the_toolkit COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/ports/cuda_code_test.py)
add_test(NAME sodium.sources COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/ports/sodium_source_test.py)
set_tests_properties(cuda.code_fits_the_toolkit sodium.sources layers layers.self_test PROPERTIES LABELS unit TIMEOUT 60)

# Skipped without clang-format 14.
add_test(NAME format.clang COMMAND Python3::Interpreter ${PROJECT_SOURCE_DIR}/tools/dev/format.py)
set_tests_properties(format.clang PROPERTIES LABELS unit TIMEOUT 120 SKIP_RETURN_CODE 77)

foreach(folder sim fuzz integration device security tools install readme stress netlab examples compat released)
  if(EXISTS ${CMAKE_CURRENT_SOURCE_DIR}/${folder}/CMakeLists.txt)
    add_subdirectory(${folder})
  endif()
endforeach()

# The programs of `make test`. suite/targets.txt gives all other programs to `make test-rest`.
add_custom_target(pccl-main-tests)
foreach(target base_tests wire_tests topology_tests collective_tests protocol_tests kernel_tests device_tests codec_tests net_tests
        tls_tests master_tests peer_tests api_tests train_tests sim_tests hello train diloco)
  if(TARGET ${target})
    add_dependencies(pccl-main-tests ${target})
  endif()
endforeach()

# The further programs of `make test-rest`. Only `make soak` and the release checks need those of the other folders.
add_custom_target(pccl-rest-tests)
add_dependencies(pccl-rest-tests pccl-main-tests)
foreach(folder sim fuzz integration security tools compat/master compat/peers)
  if(EXISTS ${CMAKE_CURRENT_BINARY_DIR}/${folder})
    get_directory_property(targets DIRECTORY ${folder} BUILDSYSTEM_TARGETS)
    foreach(target ${targets})
      add_dependencies(pccl-rest-tests ${target})
    endforeach()
  endif()
endforeach()
