# The tests of the Python package, with the label python: one test per file, and one that installs the wheel.
execute_process(COMMAND ${Python_EXECUTABLE} -c "import pytest, mypy, numpy" RESULT_VARIABLE missing OUTPUT_QUIET ERROR_QUIET)
if(missing)
  message(STATUS "The Python package is not tested: pytest, mypy or numpy is not installed (`make python` installs them)")
  return()
endif()

function(pccl_pytest name file limit_s marks labels)
  add_test(NAME ${name} COMMAND ${Python_EXECUTABLE} -m pytest -q -p no:cacheprovider -ra -o faulthandler_timeout=${limit_s} -m ${marks} ${file})
  math(EXPR limit_s "${limit_s} + 120")
  set_tests_properties(${name} PROPERTIES LABELS "${labels}" TIMEOUT ${limit_s} PROCESSORS 2 SKIP_RETURN_CODE 5
                       ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
endfunction()

file(GLOB tests CONFIGURE_DEPENDS */test_*.py)
foreach(test ${tests})
  get_filename_component(name ${test} NAME_WE)
  string(REPLACE "test_" "python." name ${name})
  set(limit 500)
  if(name STREQUAL "python.wheel")  # it compiles the library if the compiler's cache does not have it
    set(limit 1700)
  elseif(name MATCHES "^python.(frameworks|gpu_check|share|direction)$")
    set(limit 900)
  endif()
  pccl_pytest(${name} ${test} ${limit} "not slow and not timed and not entrance" python)
  # The cases with one of these marks are a test of their own, with that label.
  set(cases_slow "slow")
  set(cases_timed "timed and not slow")
  set(cases_entrance "entrance and not slow and not timed")
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${test})
  foreach(mark slow timed entrance)
    file(STRINGS ${test} marked REGEX "pytest\\.mark\\.${mark}")
    if(marked)
      pccl_pytest(${name}.${mark} ${test} 500 ${cases_${mark}} "python;${mark}")
    endif()
  endforeach()
endforeach()
set_tests_properties(python.ownership.slow PROPERTIES TIMEOUT 1200)
set_tests_properties(python.crossing PROPERTIES TIMEOUT 900)
set_tests_properties(python.crossing.slow PROPERTIES TIMEOUT 3000)
set_tests_properties(python.long_waits PROPERTIES PROCESSORS 1)  # it sleeps
add_test(NAME python.status_page_as_that_of_the_program
         COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/tools/status_test.py --python ${Python_EXECUTABLE})
set_tests_properties(python.status_page_as_that_of_the_program PROPERTIES LABELS python TIMEOUT 120 ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
add_test(NAME experts.demo_survives_two_kills COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/examples/experts_test.py)
set_tests_properties(experts.demo_survives_two_kills PROPERTIES LABELS python TIMEOUT 400 PROCESSORS 2 ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
if(TARGET pccl-master)
  foreach(case member newcomer round_trip blocked apart grid)
    add_test(NAME netlab.planned.slow_${case} COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/netlab/planned_test.py ${case})
    set_tests_properties(netlab.planned.slow_${case} PROPERTIES LABELS netlab TIMEOUT 120 PROCESSORS 2 SKIP_RETURN_CODE 77
                         ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
  endforeach()
  add_test(NAME readme.commands_of_the_documentation_run
           COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/readme/commands.py ${PROJECT_SOURCE_DIR} ${PROJECT_BINARY_DIR})
  add_test(NAME readme.pytorch_survives_a_kill_and_a_join
           COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/readme/train_with_torch.py $<TARGET_FILE:pccl-master>)
  set_tests_properties(readme.commands_of_the_documentation_run readme.pytorch_survives_a_kill_and_a_join
                       PROPERTIES LABELS integration TIMEOUT 180 PROCESSORS 2 ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
  add_test(NAME readme.tutorial COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/readme/tutorial.py ${PROJECT_BINARY_DIR})
  add_test(NAME readme.machines COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/readme/machines.py ${PROJECT_BINARY_DIR})
  set_tests_properties(readme.tutorial readme.machines PROPERTIES SKIP_RETURN_CODE 77 LABELS integration TIMEOUT 600 PROCESSORS 2 ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
endif()

# Compiles the backend of torch.distributed, which takes minutes on a busy machine, so that no test waits for it.
add_test(NAME python.backend COMMAND ${Python_EXECUTABLE} -c "import importlib.util, sys
if not importlib.util.find_spec('torch'): sys.exit(5)
import pccl.torch; print(pccl.torch.ProcessGroupPCCL)")
set_tests_properties(python.backend PROPERTIES LABELS python TIMEOUT 900 SKIP_RETURN_CODE 5 FIXTURES_SETUP backend COST 1000
                     ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
set_tests_properties(python.distributed PROPERTIES TIMEOUT 520 FIXTURES_REQUIRED backend)
set_tests_properties(python.process_groups python.process_groups.slow python.job_master python.job_life python.quantized_groups
                     python.torch_streams python.backend_build python.distributed.timed PROPERTIES FIXTURES_REQUIRED backend)
foreach(case routers_and_firewall resets interfaces lost_host_of_the_master outage)
  add_test(NAME netlab.backend.${case} COMMAND ${Python_EXECUTABLE} ${PROJECT_SOURCE_DIR}/tests/netlab/backend_test.py ${case})
  set_tests_properties(netlab.backend.${case} PROPERTIES LABELS netlab TIMEOUT 300 PROCESSORS 2 SKIP_RETURN_CODE 77 FIXTURES_REQUIRED backend
                       ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python;NETLAB_FORWARDER=${PROJECT_BINARY_DIR}/bin/netlab-forwarder")
endforeach()
# With the same path of the same compiler, the compiler's cache has the objects of this build.
set_tests_properties(python.wheel PROPERTIES TIMEOUT 1800
                     ENVIRONMENT "PCCL_SOURCE=${PROJECT_SOURCE_DIR};PYTHONPATH=${PROJECT_BINARY_DIR}/python;CC=${CMAKE_C_COMPILER};CXX=${CMAKE_CXX_COMPILER}")

# Programs in the style of version 1.
if(EXISTS ${PROJECT_SOURCE_DIR}/tests/compat/python/CMakeLists.txt)
  add_subdirectory(${PROJECT_SOURCE_DIR}/tests/compat/python ${CMAKE_CURRENT_BINARY_DIR}/compat)
endif()

if(COMMAND pccl_released_test)  # tests/released
  pccl_released_test(python ${Python_EXECUTABLE})
  pccl_released_test(frameworks ${Python_EXECUTABLE} Holds)
  pccl_released_test(frameworks ${Python_EXECUTABLE} CanFail)
  pccl_released_test(recording ${Python_EXECUTABLE})
endif()

# Outside tools read the library's TLS.
set(security ${PROJECT_SOURCE_DIR}/tests/security)
add_library(pccl_key_log MODULE ${security}/key_log.cc)
target_link_libraries(pccl_key_log PRIVATE OpenSSL::SSL ${CMAKE_DL_LIBS})
add_dependencies(pccl-rest-tests pccl_key_log)
foreach(tool s_client tshark)
  add_test(NAME security.${tool} COMMAND ${Python_EXECUTABLE} ${security}/outside_tools_test.py ${tool} $<TARGET_FILE:pccl_key_log>)
  set_tests_properties(security.${tool} PROPERTIES LABELS "python;security" TIMEOUT 120 ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python")
endforeach()
