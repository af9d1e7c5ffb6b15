# Flags that every target of this project shares.
add_library(pccl_options INTERFACE)
# With contraction, a machine with FMA would round differently from one without. Results must not depend on the instruction set.
target_compile_options(pccl_options INTERFACE -Wall -Wextra -Wshadow -Wnon-virtual-dtor -ffp-contract=off)
target_link_options(pccl_options INTERFACE -Wl,--gc-sections)
target_compile_options(pccl_options INTERFACE -ffunction-sections -fdata-sections)
if(PCCL_WERROR)
  target_compile_options(pccl_options INTERFACE -Werror)
endif()
if(PCCL_ASSERTIONS)
  target_compile_definitions(pccl_options INTERFACE PCCL_ASSERTIONS)
endif()
if(PCCL_SANITIZE)
  target_compile_options(pccl_options INTERFACE -fsanitize=${PCCL_SANITIZE} -fno-omit-frame-pointer -fno-sanitize-recover=all)
  # With the instrumentation, GCC wrongly reports uninitialized variables in the standard library.
  target_compile_options(pccl_options INTERFACE $<$<CXX_COMPILER_ID:GNU>:-Wno-maybe-uninitialized>)
  # GCC's thread sanitizer does not follow Asio's fences. Asio's mutexes order the same accesses.
  if(PCCL_SANITIZE MATCHES "thread")
    target_compile_options(pccl_options INTERFACE $<$<CXX_COMPILER_ID:GNU>:-Wno-tsan>)
  endif()
  target_compile_definitions(pccl_options INTERFACE _GLIBCXX_ASSERTIONS)
  target_link_options(pccl_options INTERFACE -fsanitize=${PCCL_SANITIZE})
endif()
if(PCCL_COVERAGE)
  add_link_options(--coverage)
endif()
find_program(CCACHE ccache)
if(CCACHE AND NOT CMAKE_CXX_COMPILER_LAUNCHER)
  # With relative paths, all build folders of this tree use the same cached objects.
  # The tests' precompiled header needs the two exceptions; it has system headers only.
  set(CMAKE_CXX_COMPILER_LAUNCHER env CCACHE_BASEDIR=${PROJECT_SOURCE_DIR} CCACHE_SLOPPINESS=pch_defines,time_macros ${CCACHE})
  set(CMAKE_C_COMPILER_LAUNCHER ${CMAKE_CXX_COMPILER_LAUNCHER})
endif()
find_program(MOLD mold)
if(MOLD)
  target_link_options(pccl_options INTERFACE -fuse-ld=mold)
endif()

# Compiles several files of a target at once, because most of the time is spent on headers that they share. The files after the target
# are compiled alone: they have names in common with others. Does nothing without PCCL_UNITY_BUILD.
function(pccl_compile_together target)
  if(NOT PCCL_UNITY_BUILD)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 8)
  foreach(file ${ARGN})
    set_source_files_properties(${CMAKE_CURRENT_SOURCE_DIR}/${file} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
  endforeach()
endfunction()

# For programs that spend their time in the library or wait. Parsers of options and of JSON compile in 60 % of the time.
function(pccl_optimize_for_size)
  foreach(target ${ARGN})
    target_compile_options(${target} PRIVATE $<$<CONFIG:Release>:-Os>)
  endforeach()
endfunction()
