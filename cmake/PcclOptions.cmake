# Flags that every target of this project shares.
add_library(pccl_options INTERFACE)
# With contraction, a machine with FMA would round differently from one without. Results must not depend on the instruction set.
target_compile_options(pccl_options INTERFACE -Wall -Wextra -Wshadow -Wnon-virtual-dtor -ffp-contract=off)
if(LINUX)
  target_link_options(pccl_options INTERFACE -Wl,--gc-sections)
  target_compile_options(pccl_options INTERFACE -ffunction-sections -fdata-sections)
endif()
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
  # A sanitizer calls dlopen for the program, and only a run path of the older kind applies to that call.
  target_link_options(pccl_options INTERFACE -fsanitize=${PCCL_SANITIZE} LINKER:--disable-new-dtags)
endif()
if(PCCL_COVERAGE)
  add_link_options(--coverage)
endif()
find_program(CCACHE ccache)
if(CCACHE AND NOT CMAKE_CXX_COMPILER_LAUNCHER)
  # With relative paths, all build folders of this tree use the same cached objects.
  # The tests' precompiled header needs the two exceptions; it has system headers only.
  # The last two settings spare a run of the preprocessor and a hash of that header for each file.
  set(CMAKE_CXX_COMPILER_LAUNCHER env CCACHE_BASEDIR=${PROJECT_SOURCE_DIR} CCACHE_SLOPPINESS=pch_defines,time_macros
                                  CCACHE_DEPEND=1 CCACHE_INODECACHE=1 ${CCACHE})
  set(CMAKE_C_COMPILER_LAUNCHER ${CMAKE_CXX_COMPILER_LAUNCHER})
endif()
find_program(MOLD mold)
if(MOLD AND LINUX)
  target_link_options(pccl_options INTERFACE -fuse-ld=mold)
endif()

# One run of the compiler takes up to 2 GB, so Ninja starts no more runs than fit into the memory of the machine or container.
cmake_host_system_information(RESULT memory_mib QUERY TOTAL_PHYSICAL_MEMORY)
if(EXISTS /sys/fs/cgroup/memory.max)
  file(STRINGS /sys/fs/cgroup/memory.max limit REGEX "^[0-9]+$")
  if(limit AND limit LESS "${memory_mib}000000")
    math(EXPR memory_mib "${limit} >> 20")
  endif()
endif()
math(EXPR compilers "${memory_mib} / 1900")
if(compilers LESS 1)
  set(compilers 1)
else()
  # With its default limit, GCC spends a tenth of its time on collecting its own garbage. The objects are the same.
  target_compile_options(pccl_options INTERFACE $<$<COMPILE_LANG_AND_ID:CXX,GNU>:--param=ggc-min-heapsize=1000000>)
endif()
if(NOT CMAKE_JOB_POOL_COMPILE AND NOT CMAKE_JOB_POOLS)
  set_property(GLOBAL APPEND PROPERTY JOB_POOLS pccl_compilers=${compilers})
  set(CMAKE_JOB_POOL_COMPILE pccl_compilers)
endif()

# Compiles the C++ files of a target as one unit, because most of the time is spent on the headers and templates that they share. Each
# further argument is another unit: a list of files or patterns with spaces between them. Files whose local names clash must be in
# different units. Does nothing without PCCL_UNITY_BUILD.
function(pccl_compile_together target)
  if(NOT PCCL_UNITY_BUILD)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
  get_target_property(sources ${target} SOURCES)
  set_source_files_properties(${sources} PROPERTIES UNITY_GROUP 0)
  if(PCCL_MUTATED_FILES)  # tests/sim/mutations.py compiles each of these many times
    set_source_files_properties(${PCCL_MUTATED_FILES} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON COMPILE_OPTIONS "-Og;-DXXH_NO_INLINE_HINTS=1")
  endif()
  set(number 0)
  foreach(unit IN LISTS ARGN)
    math(EXPR number "${number} + 1")
    separate_arguments(patterns UNIX_COMMAND ${unit})
    file(GLOB files ${patterns})
    if(NOT files)
      message(FATAL_ERROR "pccl_compile_together(${target}): no file matches \"${unit}\". Correct or remove it")
    endif()
    set_source_files_properties(${files} PROPERTIES UNITY_GROUP ${number})
  endforeach()
endfunction()

# For code that moves no tensor: it compiles in less than half of the time.
function(pccl_compile_quickly)
  foreach(target ${ARGN})
    target_compile_options(${target} PRIVATE $<$<CONFIG:Release>:-O1>)
  endforeach()
endfunction()
