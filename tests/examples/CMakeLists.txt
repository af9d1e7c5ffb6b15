# The trainer of examples/diloco, as processes. These tests are skipped without Fashion-MNIST.
if(NOT TARGET diloco)
  return()
endif()
foreach(case diloco async eager streaming co2 gossip pushsum ddp compressed weighted)
  add_test(NAME diloco.survives.${case}
           COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/diloco_test.py --build ${CMAKE_BINARY_DIR} ${case})
  list(APPEND names diloco.survives.${case})
endforeach()
set(length --steps 40 --inner 80)
if(PCCL_SANITIZE)
  set(length --steps 16 --inner 60)  # the model's arithmetic is many times slower
endif()
add_test(NAME diloco.demo COMMAND Python3::Interpreter ${PROJECT_SOURCE_DIR}/examples/diloco/demo.py --build ${CMAKE_BINARY_DIR}
                                  ${length} --min-accuracy 80)
list(APPEND names diloco.demo)
add_test(NAME diloco.errors_are_reported
         COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/diloco_test.py --build ${CMAKE_BINARY_DIR} mistakes)
add_test(NAME diloco.an_ended_run_is_not_joined
         COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/diloco_test.py --build ${CMAKE_BINARY_DIR} late)
set_tests_properties(${names} diloco.errors_are_reported diloco.an_ended_run_is_not_joined PROPERTIES LABELS integration TIMEOUT 240 SKIP_RETURN_CODE 77)

# A language model in PyTorch. The test is skipped if the build folder has no Python environment.
add_test(NAME diloco.language_model_is_compared
         COMMAND ${python_that_draws} ${CMAKE_CURRENT_SOURCE_DIR}/language_test.py --build ${CMAKE_BINARY_DIR})
set_tests_properties(diloco.language_model_is_compared PROPERTIES LABELS integration TIMEOUT 240 SKIP_RETURN_CODE 77)
