# Python programs in the style of version 1, and the names that they use.
# bindings/python/tests adds this folder if the package is built.
file(GLOB tests CONFIGURE_DEPENDS test_*.py)
foreach(test ${tests})
  get_filename_component(name ${test} NAME_WE)
  string(REPLACE "test_" "compat.python." name ${name})
  add_test(NAME ${name} COMMAND ${Python_EXECUTABLE} -m pytest -q -p no:cacheprovider -ra -o faulthandler_timeout=150 ${test})
  set_tests_properties(${name} PROPERTIES LABELS "python;compat" TIMEOUT 180 PROCESSORS 2 SKIP_RETURN_CODE 5
                       ENVIRONMENT "PYTHONPATH=${PROJECT_BINARY_DIR}/python:${PROJECT_SOURCE_DIR}/bindings/python/tests/helpers")
endforeach()
