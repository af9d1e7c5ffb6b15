# Opens the stored files of every release with this build: docs/internals/testing.md. A program built without the sanitizer cannot
# load a library built with it.
if(NOT TARGET pccl-master OR PCCL_SANITIZE)
  return()
endif()

# bindings/python/tests calls this too, because only that folder knows the interpreter that has PyTorch.
# A further argument selects one class of the file's tests.
function(pccl_released_test file interpreter)
  string(JOIN . name released ${file} ${ARGN})
  add_test(NAME ${name} COMMAND ${interpreter} -B ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/${file}_test.py --verbose --durations 5 ${ARGN})
  set_tests_properties(${name} PROPERTIES LABELS released TIMEOUT 900 PROCESSORS 2 ENVIRONMENT
                       "BUILD=${PROJECT_BINARY_DIR};PYTHONPATH=${PROJECT_BINARY_DIR}/python")
endfunction()

pccl_released_test(native Python3::Interpreter)
