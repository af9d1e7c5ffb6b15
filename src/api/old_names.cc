// The functions of <pccl/old_names.h>, which programs compiled with an earlier release load.
#include <pccl/exchange.h>
#include <pccl/old_names.h>

pcclResult_t pcclGetRank(const pcclComm_t *communicator, pcclRankUuid_t *rank_out) {
    return pcclGetPeerId(communicator, rank_out);
}
