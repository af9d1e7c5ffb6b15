/* Trains with AutoDiLoCo. Start pccl-master, then any number of these, on any machine, at any time: train [MASTER] [STEPS] */
#define _POSIX_C_SOURCE 200809L /* for nanosleep */
#include <pccl/train.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { COUNT = 1 << 16 };
static float weights[COUNT];

static void check(const char *call, pcclResult_t result) {
    if (result == pcclSuccess) return;
    fprintf(stderr, "%s: %s (%s)\n", call, pcclGetErrorString(result), pcclGetLastError());
    exit(1);
}

/* In place of a real step, this moves the weights towards `target`, and takes 10 ms. */
static void train_one_step(float target) {
    const struct timespec duration = {0, 10000000};
    for (int i = 0; i < COUNT; i++)
        weights[i] += 0.01f * (target - weights[i]);
    nanosleep(&duration, NULL);
}

int main(int argc, char **argv) {
    const uint64_t steps = argc > 2 ? strtoull(argv[2], NULL, 10) : 1000;
    const float target = (float)(getpid() % 100); /* in place of data: the value to which this peer trains the weights */

    pcclCommConfig_t network;
    pcclComm_t *comm = NULL;
    check("pcclInit", pcclInit());
    check("pcclCommConfigInit", pcclCommConfigInit(&network));
    network.master_address = argc > 1 ? argv[1] : NULL; /* NULL: PCCL_MASTER, otherwise the master on this machine */
    check("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&network, &comm));

    /* [readme] */
    const pcclTensorInfo_t parameters[] = {{"weights", weights, COUNT, pcclFloat, pcclDeviceCpu, false}};
    pcclTrainerConfig_t config;
    pcclTrainer_t *trainer = NULL;
    check("pcclTrainerConfigInit", pcclTrainerConfigInit(&config, pcclMethodAutoDiLoCo));
    check("pcclCreateTrainer", pcclCreateTrainer(&config, comm, parameters, 1, &trainer));
    check("pcclTrainerSetTotalSteps", pcclTrainerSetTotalSteps(trainer, steps));
    check("pcclTrainerJoin", pcclTrainerJoin(trainer)); /* on return, the weights are those of the run */

    pcclTrainerStatus_t status;
    check("pcclTrainerStatusInit", pcclTrainerStatusInit(&status));
    check("pcclTrainerGetStatus", pcclTrainerGetStatus(trainer, &status));
    while (status.inner_steps < steps && !(status.events & PCCL_TRAINER_LEFT)) {
        train_one_step(target);
        check("pcclTrainerStep", pcclTrainerStep(trainer, &status)); /* averages travel in the background */
        if (status.events & PCCL_TRAINER_OUTER_STEP) {
            printf("step %llu: %u peers\n", (unsigned long long)status.inner_steps, status.world_size);
            fflush(stdout);
        }
    }
    if (!(status.events & PCCL_TRAINER_LEFT)) check("pcclTrainerFinish", pcclTrainerFinish(trainer, &status));
    pcclDestroyTrainer(trainer);
    check("pcclDestroyCommunicator", pcclDestroyCommunicator(comm));
    if ((status.events & PCCL_TRAINER_LEFT) && !(status.events & PCCL_TRAINER_RUN_FINISHED)) return PCCL_EXIT_UNFINISHED;
    printf("finished at step %llu: weight %.3f\n", (unsigned long long)status.inner_steps, weights[0]); /* the same everywhere */
    /* [/readme] */
    return 0;
}
