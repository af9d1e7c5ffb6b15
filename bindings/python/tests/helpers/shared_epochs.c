/* A peer of pccl/epochs.h, which prints its places and its model: shared_epochs MASTER BATCH */
#include <inttypes.h>
#include <pccl/epochs.h>
#include <stdio.h>
#include <stdlib.h>

static void check(pcclResult_t result, pcclResult_t expected) {
    if (result == expected) return;
    fprintf(stderr, "%s: %s\n", pcclGetErrorString(result), pcclGetLastError());
    exit(1);
}

int main(int argc, char **argv) {
    float weights[8] = {0};
    const pcclTensorInfo_t parameter = {"weights", weights, 8, pcclFloat, pcclDeviceCpu, false};
    const size_t batch = strtoul(argv[argc - 1], NULL, 10);
    pcclCommConfig_t network;
    pcclTrainerConfig_t config;
    pcclComm_t *comm = NULL;
    pcclTrainer_t *trainer = NULL;
    pcclTrainerStatus_t status;
    uint64_t places[16];
    size_t count = 0, upcoming = 0;
    uint64_t given = 0, fewest = 4;
    pcclInit();
    pcclTrainerStatusInit(&status);
    pcclCommConfigInit(&network);
    network.master_address = argv[1];
    check(pcclCreateCommunicatorWithConfig(&network, &comm), pcclSuccess);
    pcclTrainerConfigInit(&config, pcclMethodAutoDiLoCo);
    config.min_peers = 2;
    check(pcclCreateTrainer(&config, comm, &parameter, 1, &trainer), pcclSuccess);
    check(pcclTrainerTakeSamples(trainer, 0, places, batch, &count, NULL), pcclInvalidUsage);
    check(pcclTrainerShareEpochs(trainer, 1000, UINT64_MAX, batch, 0), pcclInvalidArgument);
    check(pcclTrainerScaleLearningRate(trainer), pcclInvalidUsage);
    check(pcclTrainerShareEpochs(trainer, 1000, 2, batch, batch), pcclSuccess);
    check(pcclTrainerDivideAccumulation(trainer, 4), pcclInvalidUsage);
    check(pcclTrainerScaleLearningRate(trainer), pcclSuccess);
    check(pcclTrainerDivideAccumulation(trainer, 0), pcclInvalidArgument);
    check(pcclTrainerDivideAccumulation(trainer, 4), pcclSuccess);
    check(pcclTrainerSetUpdateTime(trainer, -1), pcclInvalidArgument);
    check(pcclTrainerSetUpdateTime(trainer, 0), pcclSuccess);
    check(pcclTrainerJoin(trainer), pcclSuccess);
    check(pcclTrainerPeekSamples(trainer, 0, places, 16, &count), pcclSuccess);
    if (count != 16) return 1;
    uint64_t shard = 0;
    check(pcclTrainerTakeShard(trainer, 0, &shard, NULL), pcclInvalidArgument);
    for (int i = 0; i < 2; ++i) {
        const uint64_t before = shard;
        check(pcclTrainerTakeShard(trainer, 100, &shard, NULL), pcclSuccess);
        if (shard >= 100 || (i == 1 && shard == before)) return 1;
    }
    for (uint64_t epoch = 0; epoch < 2; epoch += count == 0) {
        check(pcclTrainerTakeSamples(trainer, epoch, places, batch, &count, &status), pcclSuccess);
        if (status.lr_factor < 1 || status.lr_factor > 2) return 1;
        for (size_t i = 0; i < count; ++i)
            printf("%" PRIu64 " ", places[i]);
        weights[0] += (float)status.lr_factor * (float)count;
        if (count == 0) continue;
        fewest = status.accumulation < fewest ? status.accumulation : fewest;
        check(pcclTrainerPeekSamples(trainer, epoch, places, 1, &upcoming), pcclSuccess);
        if (++given < status.accumulation && upcoming != 0) continue;
        given = 0;
        check(pcclTrainerStep(trainer, NULL), pcclSuccess);
    }
    if (fewest == 0) return 1;
    check(pcclTrainerFinish(trainer, NULL), pcclSuccess);
    printf("%a\n", (double)weights[0]);
    pcclDestroyTrainer(trainer);
    return pcclDestroyCommunicator(comm) != pcclSuccess;
}
