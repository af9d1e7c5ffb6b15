# The schedule of all tests, and the tests of the programs that run and check the suite.
file(TOUCH ${CMAKE_CURRENT_BINARY_DIR}/scheduled.cmake)  # schedule.py fills it
set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES ${CMAKE_CURRENT_BINARY_DIR}/scheduled.cmake)

set(python ${PROJECT_BINARY_DIR}/venv/bin/python)
if(EXISTS ${python})
  foreach(test suite/test_suite tools/test_lint tools/test_check_release)
    string(REPLACE "/test_" "." name ${test})
    add_test(NAME ${name} COMMAND ${python} -m pytest -q -p no:cacheprovider -ra ${PROJECT_SOURCE_DIR}/tests/${test}.py)
    set_tests_properties(${name} PROPERTIES LABELS unit TIMEOUT 120)
  endforeach()
endif()
