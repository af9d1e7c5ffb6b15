# Holds this build against every release: docs/internals/releases.md. A program built without the sanitizer cannot load a library
# built with it.
if(NOT TARGET pccl-master OR PCCL_SANITIZE)
  return()
endif()

# bindings/python/tests calls this too, because only that folder knows the interpreter that has PyTorch.
function(pccl_released_test name interpreter)
  add_test(NAME released.${name} COMMAND ${interpreter} -B ${CMAKE_CURRENT_FUNCTION_LIST_DIR}/${name}_test.py --verbose)
  set_tests_properties(released.${name} PROPERTIES LABELS released TIMEOUT 300 ENVIRONMENT
                       "BUILD=${PROJECT_BINARY_DIR};CC=${CMAKE_C_COMPILER};CXX=${CMAKE_CXX_COMPILER};PYTHONPATH=${PROJECT_BINARY_DIR}/python")
  if(name STREQUAL "frameworks")  # these need the same interpreter
    pccl_released_test(runs ${interpreter})
    pccl_released_test(recording ${interpreter})
    set_tests_properties(released.frameworks released.recording released.runs PROPERTIES TIMEOUT 900)
  endif()
endfunction()

pccl_released_test(native Python3::Interpreter)
