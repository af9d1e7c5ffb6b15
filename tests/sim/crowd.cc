#include "crowd.h"

#include <malloc.h>

#include <algorithm>
#include <map>
#include <set>

#include "cluster.h"
#include "data_plane.h"

namespace pccl::sim {
namespace {

constexpr Duration kStartWithin = std::chrono::seconds(1), kUpdateEvery = std::chrono::milliseconds(300);
constexpr Duration kLimit = std::chrono::minutes(5);
/// A storm kills one peer in this number, and pauses the master for most of each second.
constexpr std::size_t kDeaths = 20;
constexpr Duration kPause = std::chrono::milliseconds(700), kPauseEvery = std::chrono::seconds(1),
                   kStorm = std::chrono::seconds(10);
constexpr Duration kTidy = std::chrono::seconds(8);  ///< the master closes links that it has made before the group was large
constexpr std::size_t kPeersPerHost = 8, kTensors = 100;

NetworkOptions network_of(const CrowdOptions &options) {
    NetworkOptions network;
    network.delay_min = options.round_trip / 2;
    network.delay_max = network.delay_min + std::chrono::milliseconds(2);
    network.peers_per_host = kPeersPerHost;
    return network;
}

class Crowd : Observer {
public:
    explicit Crowd(const CrowdOptions &options)
        : options_(options), cluster_(options.seed, network_of(options)), alive_(options.peers) {
        cluster_.data().steals_hellos = false;
        cluster_.watch(*this);
    }

    CrowdReport run() {
        const Time began = cluster_.queue().now();
        for (std::size_t i = 0; i < options_.peers; ++i) {
            Node &node = cluster_.add_node(GroupId{});
            cluster_.at_node(node, cluster_.rng().between(Duration(0), kStartWithin), [this, &node] { connect(node); });
        }
        if (options_.storm) begin_storm();
        if (!run_until([&] { return all_joined() && !storm_; }, began)) return report_;
        report_.joined = cluster_.queue().now() - began;
        report_.views = views_;
        const Time tidy = cluster_.queue().now() + kTidy;
        if (!run_until([&] { return cluster_.queue().now() >= tidy; }, tidy)) return report_;
        count_links();
        synchronize();
        lose_one();
        report_.members = ring_;
        measure_memory();
        return report_;
    }

private:
    void connect(Node &node) {
        cluster_.call(node, CallKind::connect, [this, &node](const protocol::Complete &done) {
            if (done.code != pcclSuccess) return violated(node.name + " cannot join: " + done.why);
            update(node);
        });
    }
    void update(Node &node) {
        if (stopped_) return;
        updating_.insert(&node);
        cluster_.call(node, CallKind::update, [this, &node](const protocol::Complete &done) {
            if (done.code != pcclSuccess) return violated("an update fails: " + done.why);
            updating_.erase(&node);
            cluster_.at_node(node, kUpdateEvery, [this, &node] { update(node); });
        });
    }

    /// Begins after a last update in which every member takes part.
    void synchronize() {
        const Time began = cluster_.queue().now();
        if (!run_until([&] { return updating_.size() == alive_; }, began)) return;
        stopped_ = true;
        if (!run_until([&] { return updating_.empty(); }, began)) return;
        const Time offered = cluster_.queue().now();
        std::uint64_t content = 0;
        for (const auto &node : cluster_.nodes()) {
            if (!node->alive) continue;
            node->state.tensors.assign(kTensors, ++content);
            cluster_.call(*node, CallKind::sync, [this, &state = node->state](const protocol::Complete &done) {
                if (done.code != pcclSuccess) return violated("the synchronization fails: " + done.why);
                ++holders_[state.tensors];
            });
        }
        const auto all_hold = [&] { return !holders_.empty() && holders_.begin()->second == alive_; };
        if (run_until([&] { return all_hold() || holders_.size() > 1; }, offered) && !all_hold())
            violated("members have different content after the synchronization");
        report_.synchronized = cluster_.queue().now() - offered;
    }

    void begin_storm() {
        storm_ = true;
        auto &queue = cluster_.queue();
        for (std::size_t i = 0; i < options_.peers / kDeaths; ++i) {
            Node &victim = *cluster_.nodes()[1 + i * kDeaths];
            queue.after(cluster_.rng().between(kStartWithin, kStorm), [this, &victim] { kill(victim); });
        }
        for (Duration at = kPauseEvery; at < kStorm; at += kPauseEvery)
            queue.after(at, [this] { cluster_.pause_master(kPause); });
        queue.after(kStorm, [this] { storm_ = false; });
    }

    void kill(Node &victim) {
        if (!victim.alive) return;
        cluster_.crash(victim, Cluster::Crash::reset);
        --alive_;
        updating_.erase(&victim);
        const auto had = epochs_.extract(&victim);
        if (!had.empty() && had.mapped() == newest_) --up_to_date_;
    }

    bool all_joined() const { return up_to_date_ == alive_ && ring_ == alive_; }

    template <class Done> bool run_until(const Done &done, Time began) {
        auto &queue = cluster_.queue();
        while (!done() && report_.violations.empty()) {
            if (queue.now() - began > kLimit)
                violated(std::to_string(up_to_date_) + " of " + std::to_string(alive_) + " peers are members after " +
                         to_string(kLimit));
            queue.run_next();
            ++report_.events;
        }
        return report_.violations.empty();
    }

    void lose_one() {
        const Time began = cluster_.queue().now();
        kill(*cluster_.nodes()[options_.peers / 2]);
        if (run_until([&] { return all_joined(); }, began)) report_.lost = cluster_.queue().now() - began;
    }

    void count_links() {
        std::map<const Node *, std::size_t> links;
        for (const auto &[a, b] : cluster_.data().live_links())
            report_.most_links = std::max({report_.most_links, ++links[a], ++links[b]});
    }

    void measure_memory() {
        const std::size_t before = mallinfo2().uordblks;
        cluster_.crash_master(kLimit);
        report_.master_bytes = (before - std::min<std::size_t>(before, mallinfo2().uordblks)) / std::max<std::size_t>(1, ring_);
    }

    void on_effect(const Node &node, const protocol::PeerEffect &effect) override {
        if (std::holds_alternative<protocol::DropAllLinks>(effect) && node.alive) violated(node.name + " was removed");
        const auto *epoch = std::get_if<protocol::StartEpoch>(&effect);
        if (!epoch) return;
        if (epoch->epoch > newest_) {
            newest_ = epoch->epoch;
            ring_ = epoch->ring.size();
            up_to_date_ = 0;
            ++views_;
        }
        epochs_[&node] = epoch->epoch;
        if (epoch->epoch == newest_) ++up_to_date_;
    }

    void violated(const std::string &what) { report_.violations.push_back(what); }

    const CrowdOptions options_;
    Cluster cluster_;
    CrowdReport report_;
    std::map<const Node *, ViewNumber> epochs_;  ///< the last one of each node
    std::set<const Node *> updating_;
    std::map<std::vector<std::uint64_t>, std::size_t> holders_;  ///< members that have synchronized, by their content
    ViewNumber newest_;
    std::size_t alive_;
    std::size_t ring_ = 0, up_to_date_ = 0, views_ = 0;
    bool stopped_ = false, storm_ = false;
};

}  // namespace

CrowdReport run_crowd(const CrowdOptions &options) { return Crowd(options).run(); }

}  // namespace pccl::sim
