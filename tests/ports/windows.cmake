# The unit tests for Windows, which tests/ports/wine.py runs.
add_library(pccl_gtest STATIC /usr/src/googletest/googletest/src/gtest-all.cc /usr/src/googletest/googlemock/src/gmock-all.cc
            /usr/src/googletest/googletest/src/gtest_main.cc)
foreach(part googletest googlemock)
  target_include_directories(pccl_gtest SYSTEM PUBLIC /usr/src/googletest/${part}/include PRIVATE /usr/src/googletest/${part})
endforeach()
target_compile_options(pccl_gtest PRIVATE -O0)
target_precompile_headers(pccl_gtest INTERFACE ${CMAKE_CURRENT_LIST_DIR}/posix_calls.h)
target_include_directories(pccl_gtest INTERFACE ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR}/include)
add_library(GTest::gmock ALIAS pccl_gtest)
add_library(GTest::gtest_main ALIAS pccl_gtest)
add_custom_target(pccl-unit-tests)

# These files fork, use signals, pairs of sockets, file modes or raw sockets of POSIX, or test what only Linux has.
set(not_on_windows
    api_master "base_(address|log|mapped|resources|state_folder)" "device_.*" train_device
    "master_(channels|journal|journal_conversion|key_folder|server|tokens|versions|wakeup)"
    "net_(descriptors|local_socket|memory_stream|outgoing|stream)"
    "peer_(compression|frame_consumer|greeting|invalid_frames|local_listener|memory_lanes|message_transfer|relay|small_calls)"
    "peer_(message_order|spoiled_buffer|state_transfer|trace_file)" "tls_(authority|join_file|private_file|secure_stream|sodium_process)")
list(JOIN not_on_windows "|" not_on_windows)
set(not_on_windows "/(${not_on_windows})_test.cc$")

# The names of the sections in an object file of Windows can have 10 MB, which these tests exceed without inlining.
cmake_language(DEFER CALL target_compile_options protocol_tests PRIVATE -Og)
