# Builds with a compiler and libraries of conda-forge, for machines with an old glibc and for 64-bit ARM. Environment variables:
# CONDA_TOOLS, the folder of the compilers and of libraries without compiled code, CONDA_LIBRARIES, that of the other libraries,
# CONDA_PYTHON, that of Python, and CONDA_TARGET, the processor. bindings/python/wheels.sh makes these folders.
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR $ENV{CONDA_TARGET})
set(CMAKE_C_COMPILER $ENV{CONDA_TOOLS}/bin/$ENV{CONDA_TARGET}-conda-linux-gnu-gcc)
set(CMAKE_CXX_COMPILER $ENV{CONDA_TOOLS}/bin/$ENV{CONDA_TARGET}-conda-linux-gnu-g++)
set(CMAKE_FIND_ROOT_PATH $ENV{CONDA_LIBRARIES} $ENV{CONDA_TOOLS} $ENV{CONDA_PYTHON})
set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
set(CMAKE_FIND_ROOT_PATH_MODE_LIBRARY ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_INCLUDE ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_PACKAGE BOTH)  # nanobind is elsewhere
set(ENV{PKG_CONFIG_LIBDIR} $ENV{CONDA_LIBRARIES}/lib/pkgconfig:$ENV{CONDA_TOOLS}/share/pkgconfig)
foreach(language C CXX)
  set(CMAKE_${language}_FLAGS_INIT "-isystem $ENV{CONDA_LIBRARIES}/include -isystem $ENV{CONDA_TOOLS}/include")
endforeach()
# Machines with an old glibc have an old libstdc++, too, so it is linked statically: its folder has no shared library.
foreach(kind SHARED MODULE EXE)
  set(CMAKE_${kind}_LINKER_FLAGS_INIT "-static-libgcc -L$ENV{CONDA_LIBRARIES}/static -L$ENV{CONDA_LIBRARIES}/lib -Wl,-rpath-link,$ENV{CONDA_LIBRARIES}/lib,--allow-shlib-undefined")
endforeach()
set(MOLD "" CACHE FILEPATH "" FORCE) # it is not found by this compiler
set(CMAKE_CUDA_COMPILER $ENV{CONDA_TOOLS}/bin/nvcc)
set(CMAKE_CUDA_HOST_COMPILER ${CMAKE_CXX_COMPILER})
set(CUDAToolkit_ROOT $ENV{CONDA_TOOLS}/targets/x86_64-linux)
