/* The old name of mpi_collective.c, whose default is the all-reduce. Compile it with mpicc. Linters read it without MPI. */
#if __has_include(<mpi.h>) || !defined(__clang_analyzer__)
#include "mpi_collective.c" /* NOLINT(bugprone-suspicious-include) */
#endif
