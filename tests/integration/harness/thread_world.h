// A run whose master and peers are threads of the test process.
#pragma once

#include "common/handles.h"

#include <gtest/gtest.h>

#include <functional>
#include <string>
#include <thread>
#include <vector>

namespace pccl::itest {

class ThreadWorld : public ::testing::Test {
protected:
    ThreadWorld() {
        tools::require("pcclInit", pcclInit());
        pcclMasterConfig_t config{};
        tools::require("pcclMasterConfigInit", pcclMasterConfigInit(&config));
        config.listen_address = "127.0.0.1:0";
        master_ = tools::Master::start(config);
    }

    void join(std::size_t peers, std::uint64_t pinned_bytes = 0) {
        const std::string address = "127.0.0.1:" + std::to_string(master_.port);
        for (std::size_t i = 0; i < peers; ++i) {
            pcclCommConfig_t config{};
            tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
            config.master_address = address.c_str();
            config.pinned_bytes = pinned_bytes;
            if (i < sites.size()) config.site = sites[i];
            pcclComm_t *comm = nullptr;
            tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &comm));
            comms.emplace_back(comm);
        }
        each([&](std::size_t i) {
            tools::require("pcclConnect", pcclConnect(comms[i].get()));
            while (tools::attribute(comms[i].get(), PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE) < static_cast<int>(peers))
                tools::require("pcclUpdateTopology", pcclUpdateTopology(comms[i].get()));
        });
    }
    /// Calls body(i) for each peer, on a thread of its own.
    void each(const std::function<void(std::size_t)> &body) {
        std::vector<std::thread> threads;
        for (std::size_t i = 0; i < comms.size(); ++i)
            threads.emplace_back([&body, i] { body(i); });
        for (std::thread &thread : threads)
            thread.join();
    }

    std::vector<const char *> sites;  ///< of the peers that join() makes
    tools::Master master_;
    std::vector<tools::Comm> comms;
};

}  // namespace pccl::itest
