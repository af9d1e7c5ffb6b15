// See train/adaptive/sync_report.h.
#include "train/adaptive/sync_report.h"

#include <algorithm>
#include <bit>

#include "base/trainer_tags.h"
#include "train/adaptive/sample_words.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

/// Positive numbers have the order of their bits.
enum SyncWord {
    kSyncStep,
    kStepsPerSecond,
    kSyncCost,
    kServes,
    kRequest,
    kRequestStep,
    kAttacher,
    kAfterCountedStep,
    kSyncWords
};

}  // namespace

std::vector<std::uint64_t> SyncReport::words(std::uint64_t self, bool counts) const {
    std::vector<std::uint64_t> out(kSyncWords);
    out[kSyncStep] = step;
    out[kStepsPerSecond] = step_s > 0.0 && !is_late && counts && !is_doubted ? std::bit_cast<std::uint64_t>(1.0 / step_s) : 0;
    out[kSyncCost] = counts && !is_doubted ? std::bit_cast<std::uint64_t>(cost) : 0;
    out[kServes] = serves ? 1 : 0;
    out[kRequest] = static_cast<std::uint64_t>(request);
    out[kRequestStep] = ~request_step;
    out[kAttacher] = attachment.empty() ? 0 : self;
    out[kAfterCountedStep] = counts && !is_doubted ? step + 1 : 0;
    out.insert(out.end(), samples.words.begin(), samples.words.end());
    if (!counts && !samples.words.empty()) out[kSyncWords + sample_words::place_of(samples.seat, sample_words::kWhole)] = 0;
    return out;
}

Status SyncReport::decide(Collectives &collectives, const Average &average, SyncVerdict &out) const {
    const std::vector<std::uint64_t> &all = average.words;
    out = {};
    out.plan = plan.after({.step = all[kAfterCountedStep] != 0 ? all[kAfterCountedStep] - 1 : all[kSyncStep],
                           .run_steps = average.measures.run_steps,
                           .members = average.world,
                           .step_s = all[kStepsPerSecond] != 0 ? 1.0 / std::bit_cast<double>(all[kStepsPerSecond]) : 0.0,
                           .average_s = average.average_s,
                           .cost = std::bit_cast<double>(all[kSyncCost]),
                           .serves = all[kServes] != 0});
    out.request = static_cast<adaptive::Request>(std::min(all[kRequest], static_cast<std::uint64_t>(adaptive::Request::end)));
    out.request_step = ~all[kRequestStep];
    const Clock::Time start = collectives.clock().now();
    std::uint64_t attacher = all[kAttacher];
    if (attacher != 0) out.attachment = attachment;
    out.samples.assign(all.begin() + kSyncWords, all.end());
    if (!out.samples.empty()) {
        std::uint64_t whole = 0, used = 0;
        for (const SampleReport &one : sample_words::reports_in(out.samples)) {
            whole += one.whole;
            used += one.used;
        }
        out.closes_epoch = used == samples.open;
        if (whole == samples.open && out.samples[sample_words::kAttacher] != 0) {
            attacher = out.samples[sample_words::kAttacher];
            out.attachment = samples.attachment;
        }
    }
    if (attacher != 0) {
        PCCL_TRY(broadcast_bytes(collectives, trainer_tags::kAttachment, attacher == collectives.self(), out.attachment));
    }
    if (out.request == adaptive::Request::none && out.plan.needs_probe()) {
        const double speed = step_s > 0.0 ? std::min(1.0, out.plan.step_s / step_s) : 1.0;
        const auto probe = probe_links(collectives, elements / 2, out.plan.average_s, speed);
        if (!probe && probe.error().code != pcclTooFewPeers) return probe.error();
        out.plan.probed_s = out.plan.average_s;
        if (probe && out.plan.is_better_without(probe->links)) out.dropped = *probe;
    }
    out.extra_s = std::chrono::duration<double>(collectives.clock().now() - start).count();
    return {};
}

}  // namespace pccl::train
