# The schedule of all tests, and the tests of the programs that run and check the suite.
file(TOUCH ${CMAKE_CURRENT_BINARY_DIR}/scheduled.cmake)  # schedule.py fills it
set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES ${CMAKE_CURRENT_BINARY_DIR}/scheduled.cmake)

# ctest reads that file before the tests of this folder, so it cannot give them the label of their target.
set(labels unit make-test-rest)
set(python ${PROJECT_BINARY_DIR}/venv/bin/python)
if(EXISTS ${python})
  foreach(test suite/test_suite tools/test_lint tools/test_check_release tools/test_processes)
    string(REPLACE "/test_" "." name ${test})
    add_test(NAME ${name} COMMAND ${python} -m pytest -q -p no:cacheprovider -ra ${PROJECT_SOURCE_DIR}/tests/${test}.py)
    set_tests_properties(${name} PROPERTIES LABELS "${labels}" TIMEOUT 120)
  endforeach()
endif()
if(TARGET pccl-python AND EXISTS ${python})  # otherwise this build leaves out files of tests
  add_test(NAME suite.no_test_is_lost COMMAND ${python} ${CMAKE_CURRENT_SOURCE_DIR}/lost_tests.py ${PROJECT_BINARY_DIR})
  set_tests_properties(suite.no_test_is_lost PROPERTIES LABELS "${labels}" TIMEOUT 120)
endif()
