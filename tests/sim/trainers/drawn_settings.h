// Random settings of a trainer. Each field in the table of docs/reference/settings.md needs a row here.
#pragma once

#include <fstream>
#include <functional>
#include <map>
#include <random>
#include <set>
#include <string>

#include <gtest/gtest.h>

#include "sim/trainers/fixture.h"

namespace pccl::sim {

class DrawnSettings {
public:
    /// Each setting gets another value than its default in one of three draws, if the method accepts that.
    DrawnSettings(pcclMethod_t method, std::uint64_t seed) : random_(seed) {
        train::set_defaults(config, method);
        pcclReduceOptionsInit(&reduce_);
        if (!is_adaptive(config)) config.sync_every = 4;
        if (method == pcclMethodStreamingDiLoCo) {
            config.fragments = 2;
            config.overlap_steps = 1;
            config.fragment_pattern = pcclFragmentsEven;
        }
        const auto rows = draws();
        std::ifstream table(PCCL_DOCS "/reference/settings.md");
        EXPECT_TRUE(table.is_open());
        for (std::string line; std::getline(table, line);) {
            const std::size_t at = line.find(" | ");
            if (at == std::string::npos || line[at + 3] != '`') continue;
            const std::string field = line.substr(at + 4, line.find('`', at + 4) - at - 4);
            if (elsewhere_.contains(field)) continue;
            EXPECT_TRUE(rows.contains(field)) << "the simulator does not draw " << field;
            if (rows.contains(field) && random_() % 3 == 0) attempt(field, rows.at(field));
        }
    }
    DrawnSettings(const DrawnSettings &) = delete;
    DrawnSettings &operator=(const DrawnSettings &) = delete;

    pcclTrainerConfig_t config{};
    std::string changed;

private:
    using Draw = std::function<void()>;

    void attempt(const std::string &field, const Draw &draw) {
        const auto before = std::pair(config, reduce_);
        draw();
        if (field.starts_with("reduce->")) config.reduce = &reduce_;
        if (pcclTrainerConfig_t checked{}; train::read_config(&config, checked))
            changed += field + " ";
        else
            std::tie(config, reduce_) = before;
    }
    template <class T> static Draw set(T &field, std::type_identity_t<T> value) {
        return [&field, value] { field = value; };
    }
    template <class T> Draw among(T &field, unsigned first, unsigned last) {
        return [this, &field, first, last] { field = static_cast<T>(first + random_() % (last - first + 1)); };
    }
    std::map<std::string, Draw> draws() {
        pcclTrainerConfig_t &c = config;
        return {
            {"sync_every", among(c.sync_every, 4, 24)},
            {"outer_learning_rate", set(c.outer_learning_rate, 0.5F)},
            {"outer_momentum", set(c.outer_momentum, 0.25F)},
            {"outer_optimizer", among(c.outer_optimizer, 0, pcclOuterAuto)},
            {"weighted", set(c.weighted, true)},
            {"round_ms", set(c.round_ms, 4'000'000)},
            {"quorum", among(c.quorum, 1, 2)},
            {"grace_ms", among(c.grace_ms, 10, 2000)},
            {"communication_share", set(c.communication_share, 0.001F)},
            {"sharded", set(c.sharded, true)},
            {"quantization", set(c.quantization, {pcclUint8, pcclQuantMinMax})},
            {"reduce->error_feedback", set(reduce_.error_feedback, true)},
            {"reduce->error_feedback_decay", set(reduce_.error_feedback_decay, 0.5)},
            {"reduce->algorithm", set(reduce_.algorithm, pcclAlgorithmRing)},
            {"reduce->on_peer_loss", set(reduce_.on_peer_loss, pcclLossPolicyRepair)},
            {"newcomers", among(c.newcomers, 0, 2)},
            {"sparse_keep", among(c.sparse_keep, 64, 256)},
            {"sparse_bits", set(c.sparse_bits, 8)},
            {"error_decay", set(c.error_decay, 0.5F)},
            {"sparse_mean", among(c.sparse_mean, 0, 1)},
            {"fragments", among(c.fragments, 1, 3)},
            {"overlap_steps", among(c.overlap_steps, 0, 2)},
            {"mixing", set(c.mixing, 0.25F)},
            {"penalty_mode", among(c.penalty_mode, 0, 1)},
            {"penalty", set(c.penalty, 0.5F)},
            {"clip_momentum", set(c.clip_momentum, 1.0F)},
            {"graph", among(c.graph, 1, 3)},
            {"graph_degree", among(c.graph_degree, 2, 3)},
            {"graph_seed", among(c.graph_seed, 1, 99)},
            {"partners", among(c.partners, 0, 1)},
            {"merge", among(c.merge, 0, 1)},
            {"exchange_wait_ms", among(c.exchange_wait_ms, 100, 2000)},
            {"own_weight", set(c.own_weight, 0.5F)},
            {"variance", among(c.variance, 0, 1)},
            {"uncorrected", set(c.uncorrected, "w")},
            {"weigh_by_age", set(c.weigh_by_age, true)},
            {"non_finite", among(c.non_finite, 0, 1)},
            {"min_peers", set(c.min_peers, 2)},
            {"verify_every", among(c.verify_every, 0, 3)},
            {"optimize_topology", set(c.optimize_topology, true)},
            {"rejoin_ms", set(c.rejoin_ms, 60'000)},
            {"max_gb_per_hour", set(c.max_gb_per_hour, 1.0)},
            {"name", set(c.name, "drawn")},
        };
    }

    /// These need islands, several tensors, a device, or memory for each peer. Other tests have them.
    const std::set<std::string> elsewhere_{"island_consensus", "agree_context", "fragment_pattern", "outer_state_device",
                                           "stream",           "state_file",    "state_buffer",     "state_buffer_bytes"};
    std::mt19937_64 random_;
    pcclReduceOptions_t reduce_{};
};

}  // namespace pccl::sim
