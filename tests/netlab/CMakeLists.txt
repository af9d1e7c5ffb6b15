# The wide-area lab: hosts are network namespaces that a packet forwarder connects. self_test.py tests the lab itself. All tests are skipped
# where namespaces or TUN devices are not permitted.
if(NOT TARGET netlab-forwarder)
  add_subdirectory(forwarder)
endif()

foreach(case round_trip throughput loss block shape share slow_lane remove programs_end_with_the_lab)
  add_test(NAME netlab.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/self_test.py ${case})
  set_tests_properties(netlab.${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# Faults of hosts and paths. Each must be detected in time and attributed to the correct peer or path.
foreach(case stopped vanished path_to_master_dead path_from_master_dead dead_path dead_path_heals short_outage straggler hung_process slow_link
             slow_receiver small_send_buffer thin_paths jitter equal_peers)
  add_test(NAME netlab.blame.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/blame_test.py ${case})
  set_tests_properties(netlab.blame.${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# pccl-doctor names faults between machines.
foreach(case paths packet_size closed_path missing_machine)
  add_test(NAME netlab.doctor.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/doctor_test.py ${case})
  set_tests_properties(netlab.doctor.${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# Hosts without IPv4, with a dead interface, and with a new address.
foreach(case ipv6_only dead_interface new_address)
  add_test(NAME netlab.addresses.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/addresses_test.py ${case})
  set_tests_properties(netlab.addresses.${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# The network is split in two and healed.
add_test(NAME netlab.partition COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/partition_test.py)
set_tests_properties(netlab.partition PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")

# The master is killed and started again. Transfers in progress do not wait for it.
add_test(NAME netlab.restart COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/restart_test.py --build ${PROJECT_BINARY_DIR})
set_tests_properties(netlab.restart PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")

# Newcomers and the state that they pull, at rates that the forwarder can carry on a loaded machine. Use 1000 Mbit/s in manual runs.
add_test(NAME netlab.newcomers COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/newcomers_test.py --newcomers 6)
foreach(case three_sources long_path source_dies source_stops)
  add_test(NAME netlab.state.${case}
           COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/state_test.py ${case} --mib 384 --rate-mbit 300)
  list(APPEND state_tests netlab.state.${case})
endforeach()
set_tests_properties(netlab.newcomers ${state_tests} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")

# Compression, which is switched on if the path is slow.
# Min-max uint8 shrinks by a sixteenth, so it is compressed only if the codec is 32 times as fast as the path. At the default of
# 100 Mbit/s, that takes 400 MB/s, which slow processors do not reach.
set(compression_path_quantized --rate-mbit 16 --elements 1048576)
foreach(case quantized plain_floats incompressible shared_state)
  add_test(NAME netlab.compression.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/compression_test.py ${case} --rounds 4
           ${compression_path_${case}})
  set_tests_properties(netlab.compression.${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# Peers behind routers, relays, and links with uneven rates.
foreach(case one_office routers_keep_ports routers_in_a_row random_ports mixed no_relay relay_comes_back direct_path_appears
             router_restarts idle_connections advertised_by_variable doctor uneven_links)
  add_test(NAME netlab.routers.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/routers_test.py ${case})
  set_tests_properties(netlab.routers.${case} PROPERTIES LABELS netlab TIMEOUT 120 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

# Paths that fail after they were made, choices among several paths, and proxies.
foreach(case frozen_relay blocked_relays large_packets lan_beside_vpn lan_beside_slow_network other_address both_families no_private_dials
             http_proxy socks_proxy ssh_tunnel tunnel_of_one_among_many public_host_at_a_private_site proxy_behind_accepting_firewall)
  add_test(NAME netlab.paths.${case} COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/paths_test.py ${case})
  set_tests_properties(netlab.paths.${case} PROPERTIES LABELS netlab TIMEOUT 120 SKIP_RETURN_CODE 77
                       ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")
endforeach()

add_test(NAME netlab.lanes COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/lanes_test.py ${PROJECT_BINARY_DIR})
add_test(NAME netlab.cloud COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/cloud_test.py ${PROJECT_BINARY_DIR})
set_tests_properties(netlab.lanes netlab.cloud PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>")

# Hosts with many cores give their links worker threads, and more lanes.
add_test(NAME netlab.many_cores.cloud COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/cloud_test.py ${PROJECT_BINARY_DIR})
add_test(NAME netlab.many_cores.lanes COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/lanes_test.py ${PROJECT_BINARY_DIR})
add_test(NAME netlab.many_cores.uneven_links COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/routers_test.py uneven_links)
set_tests_properties(netlab.many_cores.cloud netlab.many_cores.lanes netlab.many_cores.uneven_links
                     PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                     ENVIRONMENT "NETLAB_FORWARDER=$<TARGET_FILE:netlab-forwarder>;PCCL_PRETEND_CORES=16")
