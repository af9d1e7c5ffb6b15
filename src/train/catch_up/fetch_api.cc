// The C interface of pccl/fetch.h: catching up (catch_up_notes.h) with tensors that no outer step changes.
#include <pccl/fetch.h>

#include "api/trainer_calls.h"
#include "base/arguments.h"
#include "base/boundary.h"
#include "train/catch_up/state_follower.h"
#include "train/catch_up/state_source.h"
#include "train/run/collectives.h"

namespace pccl::train {
namespace {

constexpr std::size_t kFetchPieceBytes = std::size_t{256} << 10U;

StatePieces pieces_of(const pcclSharedState_t &state) {
    return {regions_of({state.infos, state.count}), 0, kFetchPieceBytes, ""};
}

Status connect_and_fetch(pcclComm_t *comm, const pcclSharedState_t &state, pcclSharedStateSyncInfo_t *info) {
    const auto connect = [comm]() -> Status {
        const pcclResult_t code = pcclConnect(comm);
        return code == pcclSuccess ? Status{} : Error{code, pcclGetLastError()};
    };
    StatePieces pieces = pieces_of(state);
    if (info) *info = {};
    if (pieces.total_bytes() == 0) return connect();
    StateFollower follower(api::fetch_calls_of(comm), machine_clock(), make_thread(), std::move(pieces), {});
    const Status outcome = follower.during(connect);
    if (info) info->rx_bytes = follower.received_bytes();
    PCCL_TRY(outcome);
    // Even a tensor that is complete can have pieces of many steps. Only a synchronization with a member makes it one state.
    const std::string &torn = follower.first_written();
    if (torn.empty() || (follower.has_server() && collectives_of(comm, nullptr)->world() != 1)) return {};
    return Error{pcclNoSharedStateAvailable, "the run ended while this peer fetched the tensor '" + torn +
                                                 "', which is now partly the run's. This peer is connected: initialize the "
                                                 "tensors before it offers them"};
}

}  // namespace
}  // namespace pccl::train

extern "C" {

pcclResult_t pcclOfferSharedState(const pcclComm_t *communicator, const pcclSharedState_t *shared_state) {
    using namespace pccl;
    if (const pcclResult_t code = api::check_shared_state(communicator, shared_state); code != pcclSuccess) return code;
    return guarded([&] {
        std::unique_ptr<wire::FetchServer> &offer = api::offer_of(communicator);
        offer.reset();
        if (!shared_state) return pcclSuccess;
        auto source = std::make_unique<train::StateSource>(api::fetch_calls_of(communicator), wire::ServerKind::offer,
                                                           train::machine_clock(), train::make_thread(),
                                                           train::pieces_of(*shared_state), nullptr);
        source->serve(true);
        offer = std::move(source);
        return pcclSuccess;
    });
}

pcclResult_t pcclConnectAndFetch(pcclComm_t *communicator, const pcclSharedState_t *shared_state,
                                 pcclSharedStateSyncInfo_t *info) {
    using namespace pccl;
    if (const pcclResult_t code = api::check_shared_state(communicator, shared_state); code != pcclSuccess) return code;
    return guarded([&] {
        return shared_state ? train::connect_and_fetch(communicator, *shared_state, info) : invalid("shared_state is NULL");
    });
}

}  // extern "C"
