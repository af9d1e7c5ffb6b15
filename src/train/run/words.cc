// See train/run/words.h.
#include "train/run/words.h"

#include <algorithm>
#include <cstring>
#include <vector>

namespace pccl::train {

Status reduce_words(Collectives &collectives, std::uint64_t tag, std::span<std::uint64_t> words, pcclRedOp_t op) {
    std::vector<std::uint64_t> result(words.size());
    CollectiveOp reduce{words.data(), result.data(), {}, false};
    reduce.descriptor.count = words.size();
    reduce.descriptor.op = op;
    reduce.descriptor.tag = tag;
    reduce.descriptor.src_descriptor.datatype = pcclUint64;
    PCCL_TRY(collectives.launch(reduce));
    ReduceReport report;
    PCCL_TRY(collectives.await(reduce.descriptor.tag, report));
    std::ranges::copy(result, words.begin());
    return {};
}

/// The other members contribute zeros to a maximum. The last word shows that the sender has taken part.
Status broadcast_bytes(Collectives &collectives, std::uint64_t tag, bool sends, std::string &bytes) {
    bool is_alone = false;
    const auto spread = [&](std::span<std::uint64_t> words) -> Status {
        Status outcome = reduce_words(collectives, tag, words, pcclMax);
        is_alone = !outcome && outcome.code() == pcclTooFewPeers;
        if (!outcome && !is_alone) return outcome;
        if (words.back() == 0) return Error{pcclRankConnectionLost, "the peer that sends the program's state was lost"};
        return {};
    };
    std::vector<std::uint64_t> words{sends ? bytes.size() : 0, sends ? 1U : 0U};
    PCCL_TRY(spread(words));
    const std::size_t size = words.front();
    if (size > kMaxBroadcastBytes) {
        if (is_alone) return {};
        return Error{pcclInvalidUsage, "the members cannot exchange the model's buffers: they have " +
                                           std::to_string(size >> 20U) + " MiB, and the limit is " +
                                           std::to_string(kMaxBroadcastBytes >> 20U) +
                                           " MiB. Exclude the large ones with share_buffers"};
    }
    words.assign(size / sizeof(std::uint64_t) + 2, 0);
    if (sends) std::memcpy(words.data(), bytes.data(), std::min(size, bytes.size()));
    words.back() = sends ? 1 : 0;
    PCCL_TRY(spread(words));
    bytes.assign(reinterpret_cast<const char *>(words.data()), size);
    return {};
}

}  // namespace pccl::train
