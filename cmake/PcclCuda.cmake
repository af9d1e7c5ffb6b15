# Whether libpccl_cuda.so is built: PCCL_HAS_CUDA. libpccl.so itself never needs CUDA.
set(PCCL_BUILD_CUDA AUTO CACHE STRING "Build libpccl_cuda.so for NVIDIA GPUs: ON, OFF, or AUTO where nvcc is found")
set(PCCL_CUDA_CODE "sm_80,sm_90,sm_100,sm_120,compute_80" CACHE STRING
    "GPUs to compile for, as nvcc names them. compute_80 is PTX, from which the driver compiles for later GPUs")

set(PCCL_HAS_CUDA OFF)
if(PCCL_BUILD_CUDA AND NOT (PCCL_SANITIZE AND PCCL_BUILD_CUDA STREQUAL "AUTO"))
  include(CheckLanguage)
  set(CMAKE_CUDA_ARCHITECTURES 80)  # for CMake's own test of the compiler
  check_language(CUDA)
  if(CMAKE_CUDA_COMPILER)
    if(CCACHE AND NOT CMAKE_CUDA_COMPILER_LAUNCHER)
      set(CMAKE_CUDA_COMPILER_LAUNCHER ${CCACHE})
    endif()
    enable_language(CUDA)
    find_package(CUDAToolkit REQUIRED)
    set(PCCL_HAS_CUDA ON)
  elseif(NOT PCCL_BUILD_CUDA STREQUAL "AUTO")
    message(FATAL_ERROR "PCCL_BUILD_CUDA is ${PCCL_BUILD_CUDA}, but nvcc is not found. Install the CUDA toolkit and set CUDACXX to its nvcc, "
                        "or set PCCL_BUILD_CUDA to OFF")
  endif()
endif()
message(STATUS "PCCL for NVIDIA GPUs (libpccl_cuda.so): ${PCCL_HAS_CUDA}")
