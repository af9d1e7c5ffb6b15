/* Times a collective of MPI (float, sum) in the same way as pccl-perf and bare_ring: medians at the slowest rank, with checked
 * results.
 *
 *   mpirun -n 4 --mca btl tcp,self mpi_collective [--agree] [--in-place | --collective NAME] ITERATIONS BYTES...
 *
 * --agree: each call ends with a barrier, so that no rank returns before all have their results, as in PCCL.
 * NAME is as in pccl-perf; the default is all-reduce. BYTES is the size of a whole buffer: where each rank has a part, that is
 * BYTES / ranks. Rank 0 is the root. It prints one line per size: bytes, microseconds, wrong elements, seconds of processor time
 * of all ranks for one call. The values are small integers, so every order of summation is exact.
 */
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

enum { MOST_WARM_UP = 5 };

typedef enum { ALL_REDUCE, REDUCE_SCATTER, ALL_GATHER, BROADCAST, REDUCE, GATHER, SCATTER, ALL_TO_ALL, COLLECTIVES } collective_t;
static const char *const names[COLLECTIVES] = {"all-reduce", "reduce-scatter", "all-gather", "broadcast",
                                               "reduce",     "gather",         "scatter",    "all-to-all"};

static int by_value(const void *a, const void *b) {
    const double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static double cpu_seconds(void) {
    struct rusage usage;
    getrusage(RUSAGE_SELF, &usage);
    return (double)(usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) +
           1e-6 * (double)(usage.ru_utime.tv_usec + usage.ru_stime.tv_usec);
}

static float input_value(int rank, size_t i) { return (float)((rank + 1) * (int)(i * 7 % 1021)); }

static void call(collective_t what, float *input, float *output, int count, int part) {
    switch (what) {
    case REDUCE_SCATTER: MPI_Reduce_scatter_block(input, output, part, MPI_FLOAT, MPI_SUM, MPI_COMM_WORLD); return;
    case ALL_GATHER: MPI_Allgather(input, part, MPI_FLOAT, output, part, MPI_FLOAT, MPI_COMM_WORLD); return;
    case BROADCAST: MPI_Bcast(input, count, MPI_FLOAT, 0, MPI_COMM_WORLD); return;
    case REDUCE: MPI_Reduce(input, output, count, MPI_FLOAT, MPI_SUM, 0, MPI_COMM_WORLD); return;
    case GATHER: MPI_Gather(input, part, MPI_FLOAT, output, part, MPI_FLOAT, 0, MPI_COMM_WORLD); return;
    case SCATTER: MPI_Scatter(input, part, MPI_FLOAT, output, part, MPI_FLOAT, 0, MPI_COMM_WORLD); return;
    case ALL_TO_ALL: MPI_Alltoall(input, part, MPI_FLOAT, output, part, MPI_FLOAT, MPI_COMM_WORLD); return;
    default: MPI_Allreduce(input, output, count, MPI_FLOAT, MPI_SUM, MPI_COMM_WORLD);
    }
}

/* The elements of the result at this rank. */
static size_t result_count(collective_t what, int rank, size_t count, size_t part) {
    if (what == REDUCE_SCATTER || what == SCATTER) return part;
    return (what == REDUCE || what == GATHER) && rank != 0 ? 0 : count;
}

static float result_value(collective_t what, int rank, int ranks, size_t part, size_t i) {
    const float sum = (float)(ranks * (ranks + 1) / 2);
    switch (what) {
    case REDUCE_SCATTER: return input_value(0, (size_t)rank * part + i) * sum;
    case ALL_GATHER:
    case GATHER: return input_value((int)(i / part), i % part);
    case BROADCAST: return input_value(0, i);
    case SCATTER: return input_value(0, (size_t)rank * part + i);
    case ALL_TO_ALL: return input_value((int)(i / part), (size_t)rank * part + i % part);
    default: return input_value(0, i) * sum;
    }
}

int main(int argc, char **argv) {
    int rank, size, what = ALL_REDUCE;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    const int agrees = argc > 1 && strcmp(argv[1], "--agree") == 0;
    argc -= agrees;
    argv += agrees;
    const int in_place = argc > 1 && strcmp(argv[1], "--in-place") == 0;
    argc -= in_place;
    argv += in_place;
    if (argc > 2 && strcmp(argv[1], "--collective") == 0) {
        for (what = 0; what < COLLECTIVES && strcmp(argv[2], names[what]) != 0;)
            ++what;
        argc -= 2;
        argv += 2;
    }
    const int iterations = argc > 2 && what < COLLECTIVES ? atoi(argv[1]) : 0;
    if (iterations < 1) {
        if (rank == 0)
            fprintf(stderr, "usage: mpirun -n RANKS mpi_collective [--agree] [--collective NAME] ITERATIONS BYTES...\n");
        MPI_Finalize();
        return 64;
    }
    const int warm_up = iterations < MOST_WARM_UP ? iterations : MOST_WARM_UP;
    unsigned long long wrong_in_all = 0;
    double *times = malloc((size_t)iterations * sizeof *times);
    for (int a = 2; a < argc; a++) {
        const size_t bytes = strtoull(argv[a], NULL, 10), part = bytes / sizeof(float) / (size_t)size;
        const size_t count =
            what == ALL_REDUCE || what == REDUCE || what == BROADCAST ? bytes / sizeof(float) : part * (size_t)size;
        float *input = malloc(bytes), *output = calloc(bytes, 1);
        if (times == NULL || input == NULL || output == NULL) MPI_Abort(MPI_COMM_WORLD, 2);
        for (size_t i = 0; i < count; i++)
            input[i] = input_value(rank, i);
        double cpu = 0, all_cpu;
        for (int i = -warm_up; i < iterations; i++) {
            if (i == 0) cpu = -cpu_seconds();
            if (what != ALL_REDUCE && !agrees) MPI_Barrier(MPI_COMM_WORLD); /* ranks that only send would run ahead */
            const double begin = MPI_Wtime();
            call((collective_t)what, in_place ? MPI_IN_PLACE : input, output, (int)count, (int)part);
            if (agrees) MPI_Barrier(MPI_COMM_WORLD);
            if (i >= 0) times[i] = MPI_Wtime() - begin;
        }
        cpu = (cpu + cpu_seconds()) / iterations;
        MPI_Reduce(&cpu, &all_cpu, 1, MPI_DOUBLE, MPI_SUM, 0, MPI_COMM_WORLD);
        qsort(times, (size_t)iterations, sizeof *times, by_value);
        double mine = times[iterations / 2], slowest;
        unsigned long long wrong = 0, all_wrong;
        if (in_place) call(ALL_REDUCE, MPI_IN_PLACE, memcpy(output, input, bytes), (int)count, (int)part);
        const float *result = what == BROADCAST ? input : output;
        for (size_t i = 0; i < result_count((collective_t)what, rank, count, part); i++)
            wrong += result[i] != result_value((collective_t)what, rank, size, part, i);
        MPI_Reduce(&mine, &slowest, 1, MPI_DOUBLE, MPI_MAX, 0, MPI_COMM_WORLD);
        MPI_Allreduce(&wrong, &all_wrong, 1, MPI_UNSIGNED_LONG_LONG, MPI_SUM, MPI_COMM_WORLD);
        if (rank == 0) printf("%zu %.3f %llu %.9f\n", bytes, slowest * 1e6, all_wrong, all_cpu);
        fflush(stdout);
        wrong_in_all += all_wrong;
        free(input);
        free(output);
    }
    free(times);
    MPI_Finalize();
    return wrong_in_all > 0;
}
