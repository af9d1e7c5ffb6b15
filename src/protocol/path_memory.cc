// See path_memory.h.
#include "protocol/path_memory.h"

#include <algorithm>
#include <utility>

namespace pccl::protocol {
namespace {

/// A path with this many recent breaks is left, whatever their cause.
constexpr int kDistrustedBreaks = 4;
/// A direct path that passes its proof and is silent within this time lets only the first bytes of a connection pass.
constexpr Duration kShortLife = std::chrono::seconds(30);
/// No LAN is slower.
constexpr double kLeastLanMbit = 100;
constexpr std::size_t kMostResults = 80;

}  // namespace

bool PathMemory::learn(Time now, const Failure &failure, const Relays &relays) {
    if (now - std::exchange(failed_at_, now) > kForgiveAfter) {
        start_over();
        proves_ = small_segments_ = false;
    }
    note(failure.why);
    const bool was_proven = std::exchange(proves_, true), was_up = failure.breaks > 0;
    const bool drops_large = failure.fault == wire::PathFault::large_packets, silent = failure.fault == wire::PathFault::silent;
    if (drops_large && !std::exchange(small_segments_, true)) return true;

    const bool distrusted = drops_large || failure.breaks >= kDistrustedBreaks;
    if (!failure.relayed && (was_up || drops_large)) {
        const bool avoids = distrusted || (silent && was_proven && now - up_at_ < kShortLife);
        return avoids && untried(relays) > 0 && std::exchange(direct_, Direct::avoided) != Direct::avoided;
    }
    if (failure.relay == 0 && !failure.relayed) return false;
    if (direct_ == Direct::open) direct_ = Direct::missing;
    if (was_up && !silent && !distrusted) return false;
    const auto is_known = [&](std::uint64_t relay) { return std::ranges::find(relays, relay) != relays.end(); };
    const bool is_new = std::erase(failed_relays_, failure.relay) == 0;
    failed_relays_.push_back(failure.relay);
    std::erase_if(failed_relays_, [&](std::uint64_t relay) { return !is_known(relay); });
    if (untried(relays) > 0) return is_new;
    return std::exchange(direct_, Direct::missing) == Direct::avoided;  // the direct path is better than none
}

void PathMemory::came_up(Time now) {
    up_at_ = now;
    results_.clear();
    if (direct_ == Direct::missing) direct_ = Direct::open;
    if (lan_ == Lan::moving) lan_ = Lan::spare_on_trial;
}

void PathMemory::start_over() {
    direct_ = Direct::open;
    failed_relays_.clear();
    results_.clear();
}

std::size_t PathMemory::untried(const Relays &relays) const {
    const auto is_untried = [&](std::uint64_t relay) { return std::ranges::find(failed_relays_, relay) == failed_relays_.end(); };
    return static_cast<std::size_t>(std::ranges::count_if(relays, is_untried));
}

void PathMemory::describe(wire::Search &search, const Relays &relays, bool is_trial) const {
    if (!search.both) return;
    search.proves = proves_ || is_trial;
    search.small_segments = small_segments_;
    search.only_relay = !is_trial && direct_ == Direct::avoided && untried(relays) > 0;
}

/// A report lists its paths with semicolons between them, and the attempts of a pair repeat most of them.
void PathMemory::note(const std::string &why) {
    for (std::size_t begin = 0; begin < why.size() && results_.size() < kMostResults;) {
        const std::size_t end = std::min(why.find("; ", begin), why.size());
        std::string result = why.substr(begin, end - begin);
        const auto path_of = [](const std::string &text) { return text.substr(0, text.rfind(" within ")); };
        if (std::ranges::find(results_, path_of(result), path_of) == results_.end()) results_.push_back(std::move(result));
        begin = end + 2;
    }
}

std::string PathMemory::results() const {
    std::string all;
    for (const std::string &result : results_)
        all += (all.empty() ? "" : "; ") + result;
    return all;
}

bool PathMemory::learn_rate(double mbit_per_s) {
    if (lan_ == Lan::usual && mbit_per_s < kLeastLanMbit) {
        usual_mbit_per_s_ = mbit_per_s;
        lan_ = Lan::moving;
        return true;
    }
    if (lan_ == Lan::usual) lan_ = Lan::usual_for_good;
    if (lan_ != Lan::spare_on_trial) return false;
    lan_ = mbit_per_s > usual_mbit_per_s_ ? Lan::spare : Lan::usual_for_good;
    return lan_ == Lan::usual_for_good;
}

}  // namespace pccl::protocol
