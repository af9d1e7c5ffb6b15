// An abort at every message of a short run, at each member, alone and together with the faults that delay its outcome.
#include <gtest/gtest.h>

#include "../suite/brief.h"
#include "cluster.h"
#include "simulation.h"

namespace pccl::sim {
namespace {

enum class Company { none, second_abort, hung_member, silent_master, restarted_master, lost_member, all_survivors };
constexpr const char *kCompanies[] = {"Alone",           "Twice",      "HungMember",  "SilentMaster",
                                      "RestartedMaster", "LostMember", "AllSurvivors"};
constexpr std::size_t kNodes = 3;
constexpr std::uint64_t kMinSeeds = 3;
constexpr std::uint64_t kMaxSeeds = 20;
constexpr Duration kDelay = 2 * protocol::kAbortLimit;

struct Tally {
    std::size_t messages = 0, failed = 0, succeeded = 0, abandoned = 0, departures = 0, late = 0;
};

/// Aborts the calls of one node when the message with a certain number arrives anywhere.
class Aborter : public Observer {
public:
    Aborter(std::size_t message, std::size_t node, Company company, Tally &tally)
        : message_(message), node_(node), company_(company), tally_(tally) {}
    void attach(Cluster &cluster) {
        cluster_ = &cluster;
        cluster.watch(*this);
    }
    bool has_struck() const { return seen_ > message_; }

    void on_done(const Node &, const protocol::DoneReceived &) override { count(); }
    void on_result(const Node &, const OpId &, std::uint64_t) override { count(); }
    void on_peer_receives(const Node &, const wire::ToPeer &message) override {
        if (!std::holds_alternative<wire::Heartbeat>(message)) count();
    }
    void on_master_receives(const Node &, const wire::ToMaster &message) override {
        if (!std::holds_alternative<wire::Heartbeat>(message)) count();
    }
    void on_abort(const Node &node) override {
        for (const auto &[id, call] : node.calls)
            aborted_.try_emplace(id, cluster_->queue().now());
    }
    void on_complete(const Node &, const CallInfo &call, const protocol::Complete &done) override {
        const auto aborted = aborted_.extract(call.id);
        if (aborted.empty()) return;
        const Duration waited = cluster_->queue().now() - aborted.mapped();
        ++(done.code == pcclSuccess ? tally_.succeeded : tally_.failed);
        tally_.abandoned += waited == protocol::kAbortLimit ? 1 : 0;
        tally_.late += waited > protocol::kAbortLimit ? 1 : 0;
    }
    void on_effect(const Node &, const protocol::PeerEffect &effect) override {
        const auto *end = std::get_if<protocol::DropAllLinks>(&effect);
        tally_.departures += end && end->why.find("it aborted a call") != std::string::npos ? 1 : 0;
    }

private:
    void count() {
        if (seen_++ == message_) cluster_->queue().after(Duration(0), [this] { strike(); });
    }
    void strike() {
        Node &node = *cluster_->nodes()[node_], &other = *cluster_->nodes()[(node_ + 1) % kNodes];
        if (company_ == Company::silent_master) cluster_->cut(node, true, true, kDelay);
        if (company_ == Company::restarted_master) cluster_->crash_master(message_ % 2 == 0 ? kDelay : Duration(0));
        if (company_ == Company::lost_member) cluster_->crash(other, Cluster::Crash::reset);
        if (company_ == Company::hung_member) {
            cluster_->hang(other);
            cluster_->queue().after(kDelay, [this, &other] { cluster_->resume(other); });
        }
        if (company_ == Company::all_survivors) cluster_->crash(other, Cluster::Crash::silent);
        const auto abort = [this, &node] {
            cluster_->abort_calls(node);
            if (company_ == Company::all_survivors) cluster_->abort_calls(*cluster_->nodes()[(node_ + 2) % kNodes]);
        };
        if (company_ == Company::lost_member) return cluster_->queue().after(cluster_->delay() * 3, abort);
        abort();
        if (company_ != Company::none) cluster_->queue().after(cluster_->delay(), abort);
    }

    const std::size_t message_, node_;
    const Company company_;
    Tally &tally_;
    Cluster *cluster_ = nullptr;
    std::size_t seen_ = 0;
    std::map<CallId, Time> aborted_;
};

class AbortAtEveryMessage : public testing::TestWithParam<Company> {};

TEST_P(AbortAtEveryMessage, NthCallHasOneOutcome) {
    constexpr std::size_t kMessages = 240;  // the joins, and some steps
    Profile profile;
    profile.nodes_min = profile.nodes_max = kNodes;
    profile.joins_max = 0;
    profile.faults_until = Duration(0);
    profile.has_journal = true;
    profile.drift_per_mille = 300;
    profile.free_tensors = false;
    const auto stride = static_cast<std::size_t>(thinning());
    Tally tally;
    const auto is_covered = [&] {
        const bool has_left_and_stayed = tally.departures > 0 && tally.abandoned > tally.departures;
        return tally.messages > 2 * kMessages * kNodes / stride && tally.failed > 0 && tally.succeeded > 0 &&
               (GetParam() != Company::silent_master || has_left_and_stayed);
    };
    // The runs of some seeds are short, so further seeds follow until the aborts have had every kind of outcome.
    for (const std::uint64_t seed : new_seeds(kMaxSeeds)) {
        if (seed >= first_seed() + kMinSeeds && is_covered()) break;
        for (auto message = static_cast<std::size_t>(first_moment()); message < kMessages; message += stride) {
            for (std::size_t node = 0; node < kNodes; ++node) {
                const std::size_t departures = tally.departures;
                Aborter aborter(message, node, GetParam(), tally);
                const RunReport report = run({&profile, seed, 0, nullptr, [&](Cluster &cluster) { aborter.attach(cluster); }});
                ASSERT_TRUE(report.violations.empty())
                    << "seed " << seed << ", message " << message << ", node " << node << ": " << report.violations.front();
                ASSERT_LE(tally.departures - departures, 1u)
                    << "seed " << seed << ", message " << message << ", node " << node << ": all survivors have left";
                tally.messages += aborter.has_struck() ? 1 : 0;
            }
        }
    }
    EXPECT_TRUE(is_covered()) << tally.messages << " aborts, " << tally.failed << " failed calls, " << tally.succeeded
                              << " successful calls, " << tally.abandoned << " abandoned calls, " << tally.departures
                              << " departures";
    EXPECT_EQ(tally.late, 0u);
    if (GetParam() == Company::none || GetParam() == Company::second_abort) {
        EXPECT_EQ(tally.departures, 0u);
    }
}

INSTANTIATE_TEST_SUITE_P(With, AbortAtEveryMessage,
                         testing::Values(Company::none, Company::second_abort, Company::hung_member, Company::silent_master,
                                         Company::restarted_master, Company::lost_member, Company::all_survivors),
                         [](const auto &test) { return kCompanies[static_cast<int>(test.param)]; });

}  // namespace
}  // namespace pccl::sim
