# Runs the programs that README.md and docs/ quote. Checks that the texts agree with the tree.
if(NOT TARGET pccl-master)
  return()
endif()
set(here ${CMAKE_CURRENT_SOURCE_DIR})
foreach(program hello train)
  add_test(NAME readme.${program}_survives_a_kill_and_a_join
           COMMAND Python3::Interpreter ${here}/hello.py --hello $<TARGET_FILE:${program}> --master $<TARGET_FILE:pccl-master>)
  set_tests_properties(readme.${program}_survives_a_kill_and_a_join PROPERTIES LABELS integration TIMEOUT 300 PROCESSORS 2)
endforeach()

add_test(NAME readme.texts_agree_with_the_tree COMMAND Python3::Interpreter ${here}/texts.py ${PROJECT_SOURCE_DIR})
add_test(NAME readme.header_examples_compile
         COMMAND Python3::Interpreter ${here}/header_examples.py ${PROJECT_SOURCE_DIR} ${CMAKE_C_COMPILER})
set_tests_properties(readme.texts_agree_with_the_tree readme.header_examples_compile PROPERTIES LABELS unit TIMEOUT 60)
