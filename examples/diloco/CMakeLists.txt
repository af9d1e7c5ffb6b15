# The main demonstration: training over the C API. `python3 examples/diloco/demo.py --build <build directory>` shows it.
find_package(CLI11 REQUIRED)
find_package(ZLIB REQUIRED)

add_executable(diloco diloco.cc mlp.cc mnist.cc optimizer.cc options.cc report.cc)
target_link_libraries(diloco PRIVATE pccl_options pccl::pccl CLI11::CLI11 ZLIB::ZLIB)

# Inner loops are vectorized only if sqrt does not set errno. With averaged gradients the optimizer must round in the same way on every
# machine. Other fast-math flags are therefore not used, and contraction is off even without the project's own flags.
set_source_files_properties(mlp.cc optimizer.cc PROPERTIES COMPILE_OPTIONS "-O3;-fno-math-errno;-ffp-contract=off")
set_source_files_properties(options.cc PROPERTIES COMPILE_OPTIONS -O1)

# The thread sanitizer makes the matrix products too slow for the demo. It still sees the optimizer's use of the same memory.
if(PCCL_SANITIZE STREQUAL "thread")
  set_property(SOURCE mlp.cc APPEND PROPERTY COMPILE_OPTIONS -fno-sanitize=thread)
endif()
