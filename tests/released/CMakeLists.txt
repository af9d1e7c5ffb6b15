# Opens the stored files of every release with this build: docs/internals/releases.md. A program built without the sanitizer cannot
# load a library built with it.
if(NOT TARGET pccl-master OR PCCL_SANITIZE)
  return()
endif()

# bindings/python/tests calls this too, because only that folder knows the interpreter that has PyTorch.
function(pccl_released_test name interpreter)
  add_test(NAME released.${name} COMMAND ${interpreter} -B ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/${name}_test.py --verbose --durations 5)
  set_tests_properties(released.${name} PROPERTIES LABELS released TIMEOUT 900 ENVIRONMENT
                       "BUILD=${PROJECT_BINARY_DIR};PYTHONPATH=${PROJECT_BINARY_DIR}/python")
endfunction()

pccl_released_test(native Python3::Interpreter)
