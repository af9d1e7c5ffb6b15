// A fault at every message of two fixed groups, whose members make a series of calls with and without a root.
#include <gtest/gtest.h>

#include "../suite/brief.h"
#include "checkers/checker.h"
#include "cluster.h"
#include "data_plane.h"

namespace pccl::sim {
namespace {

using namespace std::chrono_literals;

enum class Blow { broken_link, rejected_links, reset_master_connection, outage, pause_of_all, restarted_master, kill, silence };
constexpr const char *kBlows[] = {
    "BrokenLink", "RejectedLinks", "ResetMasterConnection", "Outage", "PauseOfAll", "RestartedMaster", "Kill", "Silence"};

protocol::MasterOptions master_for(Blow blow) {
    protocol::MasterOptions options;
    options.journal = blow == Blow::restarted_master;
    return options;
}

/// Nodes 0 to 2 are one group, which gets the fault. Nodes 3 and 4 are another one.
class FixedJob : public Observer {
public:
    static constexpr std::size_t kStruck = 3, kCalls = 6;

    FixedJob(std::uint64_t seed, std::size_t message, Blow blow)
        : cluster_(seed, {.routers = blow == Blow::outage}, master_for(blow)), message_(message), blow_(blow) {
        cluster_.watch(*this);
        for (auto &checker : checkers_)
            cluster_.watch(*checker);
        for (std::uint32_t i = 0; i < 5; ++i) {
            Node &node = cluster_.add_node(GroupId{i < kStruck ? 7U : 9U}, "", {}, {i < kStruck ? 3U : 2U, 60'000});
            cluster_.call(node, CallKind::connect, [this, &node](const auto &done) {
                EXPECT_EQ(done.code, pcclSuccess) << done.why;
                ++joined_;
                cluster_.at_node(node, 1s, [this, &node] { reduce(node); });
            });
        }
        for (const Time end = cluster_.queue().now() + 400s; cluster_.queue().next_time() < end;)
            cluster_.queue().run_next();
    }

    std::map<std::size_t, std::size_t> succeeded;  ///< by node
    std::map<std::size_t, std::pair<Duration, std::string>> failed;
    Verdict verdict;
    bool has_struck() const { return seen_ > message_; }

    void on_done(const Node &, const protocol::DoneReceived &) override { count(); }
    void on_result(const Node &, const OpId &, std::uint64_t) override { count(); }

private:
    void reduce(Node &node) {
        const auto next = [this, &node](const protocol::Complete &done) {
            if (done.code != pcclSuccess)
                return (void)failed.try_emplace(node.index, cluster_.queue().now() - struck_at_, done.why);
            if (++succeeded[node.index] < kCalls) cluster_.at_node(node, cluster_.delay(), [this, &node] { reduce(node); });
        };
        cluster_.call(node, CallKind::reduce, next, Tag{succeeded[node.index]});
    }
    void count() {
        if (joined_ == 5 && seen_++ == message_) cluster_.queue().after(Duration(0), [this] { strike(); });
    }
    void strike() {
        struck_at_ = cluster_.queue().now();
        Node &node = *cluster_.nodes()[message_ % kStruck], &other = *cluster_.nodes()[(message_ + 1) % kStruck];
        const auto set_reachable = [this, &node, &other](bool can) {
            cluster_.data().set_reachable(node.index, other.index, can);
            cluster_.data().set_reachable(other.index, node.index, can);
        };
        switch (blow_) {
        case Blow::rejected_links:
            set_reachable(false);
            cluster_.queue().after(20s, [=] { set_reachable(true); });
            [[fallthrough]];
        case Blow::broken_link: return cluster_.data().break_link(node, other);
        case Blow::reset_master_connection: return cluster_.forget_connection(node, true);
        case Blow::outage: cluster_.data().break_link(node, other); return cluster_.cut(node, true, true, 45s);
        case Blow::restarted_master: cluster_.data().break_link(node, other); return cluster_.crash_master(message_ % 2 * 3s);
        case Blow::kill: return cluster_.crash(node, Cluster::Crash::reset);
        case Blow::silence: return cluster_.crash(node, Cluster::Crash::silent);
        case Blow::pause_of_all:
            for (const auto &each : cluster_.nodes()) {
                cluster_.hang(*each);
                cluster_.queue().after(300s + each->index * 2s, [this, &each] { cluster_.resume(*each); });
            }
        }
    }

    Cluster cluster_;
    std::vector<std::unique_ptr<Checker>> checkers_ = all_checkers(verdict, true);
    const std::size_t message_;
    const Blow blow_;
    std::size_t seen_ = 0, joined_ = 0;
    Time struck_at_;
};

class FixedGroups : public testing::TestWithParam<Blow> {};

TEST_P(FixedGroups, CallsFailOnlyAfterALoss) {
    const bool is_loss = GetParam() == Blow::kill || GetParam() == Blow::silence;
    std::size_t failures = 0;
    for (std::size_t message = 0; message < 48; ++message) {
        SCOPED_TRACE("message " + std::to_string(message));
        FixedJob job(first_seed() + message, message, GetParam());
        ASSERT_TRUE(job.has_struck());
        ASSERT_TRUE(job.verdict.violations.empty()) << job.verdict.violations.front();
        for (std::size_t node = 0; node < 5; ++node) {
            const bool may_fail = is_loss && node < FixedJob::kStruck;
            if (may_fail && node == message % FixedJob::kStruck) continue;
            if (!may_fail || !job.failed.contains(node)) {
                ASSERT_EQ(job.succeeded[node], FixedJob::kCalls) << "node " << node << ": " << job.failed[node].second;
                continue;
            }
            const auto &[after, why] = job.failed[node];
            ++failures;
            EXPECT_LT(after, GetParam() == Blow::kill ? 7s : 62s) << why;
            if (GetParam() == Blow::kill) continue;
            EXPECT_GT(after, 58s) << why;
            EXPECT_NE(why.find("PCCL_TORCH_SILENCE"), std::string::npos) << why;
        }
    }
    EXPECT_EQ(failures > 0, is_loss);
}

TEST(FixedGroup, VanishedJobGivesItsNumberToTheNextOne) {
    Cluster cluster(1, {}, {});
    std::vector<Duration> joined_at;
    const auto start_job = [&] {
        for (int rank = 0; rank < 2; ++rank) {
            cluster.call(cluster.add_node(GroupId{0}, "", {}, {2, 60'000}), CallKind::connect, [&](const auto &done) {
                EXPECT_EQ(done.code, pcclSuccess) << done.why;
                joined_at.push_back(cluster.queue().now().since_origin);
            });
        }
    };
    start_job();
    cluster.queue().after(5s, [&] {
        for (const auto &node : cluster.nodes())
            cluster.crash(*node, Cluster::Crash::silent);
    });
    cluster.queue().after(100s, start_job);
    for (const Time end = cluster.queue().now() + 400s; cluster.queue().next_time() < end;)
        cluster.queue().run_next();
    ASSERT_EQ(joined_at.size(), 4U);
    EXPECT_LT(joined_at.back() - joined_at.front(), 165s);
}

INSTANTIATE_TEST_SUITE_P(All, FixedGroups,
                         testing::Values(Blow::broken_link, Blow::rejected_links, Blow::reset_master_connection, Blow::outage,
                                         Blow::pause_of_all, Blow::restarted_master, Blow::kill, Blow::silence),
                         [](const auto &test) { return kBlows[static_cast<int>(test.param)]; });

}  // namespace
}  // namespace pccl::sim
