// See train/methods/adaptive/sync_report.h.
#include "train/methods/adaptive/sync_report.h"

#include <algorithm>
#include <bit>

#include "base/trainer_tags.h"
#include "train/methods/adaptive/sample_words.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

/// Positive numbers have the order of their bits.
enum SyncWord {
    kSyncStep,
    kStepsPerSecond,
    kSyncCost,
    kArithmetic,
    kServes,
    kRequest,
    kRequestStep,
    kAttacher,
    kAfterCountedStep,
    kLead,
    kSentBytes,
    kBudget,
    kSamplesOfStep,
    kFirstBatches,
    kSyncWords
};

constexpr unsigned kMemberBits = 20;

/// Among equal hashes, the earliest member has the largest word.
std::uint64_t batches_word(std::uint64_t hash, std::uint64_t member) {
    return hash == 0 ? 0 : hash << kMemberBits | ~member % (1U << kMemberBits);
}

}  // namespace

std::vector<std::uint64_t> SyncReport::words(std::uint64_t self, bool counts) const {
    std::vector<std::uint64_t> out(kSyncWords);
    out[kSyncStep] = step;
    out[kStepsPerSecond] = step_s > 0.0 && !is_late && counts && !is_doubted ? std::bit_cast<std::uint64_t>(1.0 / step_s) : 0;
    out[kSyncCost] = counts && !is_doubted ? std::bit_cast<std::uint64_t>(cost) : 0;
    out[kArithmetic] = std::bit_cast<std::uint64_t>(arithmetic_s);
    out[kServes] = !serves ? 0 : follower_bytes_per_s > 0.0 ? ~std::bit_cast<std::uint64_t>(follower_bytes_per_s) : 1;
    out[kRequest] = static_cast<std::uint64_t>(request);
    out[kRequestStep] = ~request_step;
    out[kAttacher] = attachment.empty() ? 0 : self;
    // A program whose steps do not count waits for the run before it asks for a model. All programs then take that model.
    out[kAfterCountedStep] = (counts && !is_doubted) || request_step != adaptive::kAnyStep ? step + 1 : 0;
    out[kLead] = counts ? Movement(share * steps.weight, steps.count).word() : 0;  // in the order of the weights
    out[kSentBytes] = sent_bytes;
    out[kFirstBatches] = batches_word(first_batches, self);
    out[kBudget] = most_bytes_per_s > 0.0 ? ~std::bit_cast<std::uint64_t>(most_bytes_per_s) : 0;
    if (counts && counts_samples && steps.count != 0)
        out[kSamplesOfStep] = std::bit_cast<std::uint64_t>(steps.weight / static_cast<double>(steps.count));
    out.insert(out.end(), samples.words.begin(), samples.words.end());
    if (!counts && !samples.words.empty()) out[kSyncWords + sample_words::place_of(samples.slot, sample_words::kWhole)] = 0;
    return out;
}

Status SyncReport::probe(Collectives &collectives, SyncVerdict &out) const {
    if (out.plan.needs_delay()) {
        const Result<double> delay_s = probe_delay_s(collectives);
        if (!delay_s) return delay_s.error();
        out.plan.delay_s = smoothed(out.plan.delay_s, *delay_s);
    }
    if (!may_rest || !out.plan.needs_probe()) return {};
    const auto found = probe_links(collectives, out.plan, step_s > 0.0 ? std::min(1.0, out.plan.step_s / step_s) : 1.0);
    if (!found) return found.error();
    out.plan.probed_s = out.plan.average_s;
    if (found->links.slow_members == 0) return {};
    out.rest = *found;
    out.plan.costly_steps = 0;
    ++out.plan.rests;
    return {};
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
                           .arithmetic_s = std::bit_cast<double>(all[kArithmetic]),
                           .serves = all[kServes] != 0,
                           .follower_bytes_per_s = all[kServes] > 1 ? std::bit_cast<double>(~all[kServes]) : 0.0,
                           .elements = elements,
                           .sent_bytes = static_cast<double>(all[kSentBytes]),
                           .most_bytes_per_s = all[kBudget] != 0 ? std::bit_cast<double>(~all[kBudget]) : 0.0,
                           .blocks = all[kRequest] != 0,
                           .lacks_links = average.lacks_links,
                           .lead_steps = Movement(all[kLead]).steps(),
                           .mean_steps = average.measures.mean_steps,
                           .most_steps = static_cast<double>(average.measures.steps)});
    if (all[kSamplesOfStep] != 0) out.plan.step_samples = std::bit_cast<double>(all[kSamplesOfStep]);
    out.request = static_cast<adaptive::Request>(std::min(all[kRequest], static_cast<std::uint64_t>(adaptive::Request::end)));
    const std::uint64_t own_batches = batches_word(first_batches, collectives.self());
    out.repeats_batches =
        own_batches != 0 && own_batches != all[kFirstBatches] && (own_batches ^ all[kFirstBatches]) >> kMemberBits == 0;
    out.request_step = ~all[kRequestStep];
    const Clock::Time start = collectives.clock().now();
    std::uint64_t attacher = all[kAttacher];
    if (attacher != 0) out.attachment = attachment;
    out.samples.assign(all.begin() + kSyncWords, all.end());
    if (!out.samples.empty()) {
        std::uint64_t whole = 0, used = 0;
        for (const SampleReport &one : sample_words::reports_in(out.samples, samples.slots)) {
            whole += one.whole;
            used += one.used;
        }
        if (used == samples.open && out.request == adaptive::Request::none) out.plan.blocking_syncs += 1.0;
        if (whole == samples.open && out.samples[sample_words::kAttacher] != 0) {
            attacher = out.samples[sample_words::kAttacher];
            out.attachment = samples.attachment;
        }
    }
    if (attacher != 0) {
        PCCL_TRY(broadcast_bytes(collectives, trainer_tags::kAttachment, attacher == collectives.self(), out.attachment));
    }
    if (out.request != adaptive::Request::end) {
        if (Status probed = probe(collectives, out); !probed && probed.code() != pcclTooFewPeers) return probed;
    }
    out.extra_s = std::chrono::duration<double>(collectives.clock().now() - start).count();
    return {};
}

}  // namespace pccl::train
