// See world.h.
#include "harness/world.h"

#include "common/port.h"

#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cstddef>
#include <cstdlib>
#include <stdexcept>
#include <string_view>

namespace pccl::itest {

World::World(const WorldOptions &options)
    : host_(options.host.find(':') == std::string::npos ? options.host : "[" + options.host + "]") {
    tools::require("pcclInit", pcclInit());
    elsewhere_ = options.master;
    if (!elsewhere_.empty()) return;
    pcclMasterConfig_t config{};
    tools::require("pcclMasterConfigInit", pcclMasterConfigInit(&config));
    const std::string listen = host_ + ":0";
    config.listen_address = listen.c_str();
    if (options.heartbeat_timeout_ms != 0) config.heartbeat_timeout_ms = options.heartbeat_timeout_ms;
    if (options.misuse_grace_ms != 0) config.misuse_grace_ms = options.misuse_grace_ms;
    config.remove_stragglers_after_ms = options.remove_stragglers_after_ms;
    master_ = tools::Master::start(config);
}

std::string World::master_address() const {
    return !elsewhere_.empty() ? elsewhere_ : host_ + ":" + std::to_string(master_.port);
}

/// The test's setting or, by default, that of the environment, so that every test can run with compression.
static int compression_of(const PeerOptions &options) {
    const char *all = std::getenv("PCCL_TEST_COMPRESSION");
    return options.compression == 0 && all ? std::atoi(all) : options.compression;
}

/// The test's setting or that of the environment: the peers on a device are "all", or "half" of them, every second one.
static bool is_on_device(const PeerOptions &options, int number) {
    const char *which = std::getenv("PCCL_TEST_DEVICE");
    const std::string_view peers = which ? which : "";
    return options.on_device || peers == "all" || (peers == "half" && number % 2 == 1);
}

/// Every third peer has too little pinned memory for a copy of whole buffers, so it works on chunks. With PCCL_TEST_CHUNKS, all
/// do. Only such a peer writes to its device before the commit, which "die_at" needs.
static std::uint64_t pinned_bytes_of(int number) {
    return number % 3 == 1 || std::getenv("PCCL_TEST_CHUNKS") ? std::uint64_t{4} << 20U : 0;
}

PeerProcess &World::spawn(const PeerOptions &options) {
    const int number = spawned_++;
    peers_.push_back(std::make_unique<PeerProcess>("peer" + std::to_string(number), options.log, is_on_device(options, number)));
    PeerProcess &peer = *peers_.back();
    tools::require("pcclInit in a peer", code(peer.call("init")));
    const Json answer = peer.call("create", {{"master", master_address()},
                                             {"group", options.group},
                                             {"lanes", options.lanes},
                                             {"port", options.port},
                                             {"compression", compression_of(options)},
                                             {"master_limit_ms", options.master_limit_ms},
                                             {"advertise", options.advertise},
                                             {"site", options.site},
                                             {"tcp", options.tcp},
                                             {"pinned_bytes", pinned_bytes_of(number)}});
    tools::require("pcclCreateCommunicatorWithConfig in a peer", code(answer));
    return peer;
}

void World::join(int count, const PeerOptions &options) {
    for (int i = 0; i < count; ++i)
        spawn(options);
    join_all(static_cast<int>(peers_.size()));
}

void World::join_all(int world) {
    std::vector<int> numbers;
    for (const auto &peer : peers_)
        numbers.push_back(peer->start("join", {{"world", world}}));
    const auto finish = [&](std::size_t i) {
        const Json answer = peers_[i]->finish(numbers[i]);
        if (code(answer) != pcclSuccess) throw std::runtime_error("join failed: " + answer.dump());
    };
    for (std::size_t i = 0; i < peers_.size(); ++i) {
        try {
            finish(i);
        } catch (const NoAnswer &) {  // it waits for ever if another one has failed
            for (std::size_t later = i + 1; later < peers_.size(); ++later) {
                if (peers_[later]->answered(numbers[later])) finish(later);
            }
            throw;
        }
    }
}

std::vector<Json> World::call_all(const std::string &call, const Json &arguments, Millis limit) {
    return call_each(call, std::vector<Json>(peers_.size(), arguments), limit);
}

std::vector<Json> World::call_each(const std::string &call, const std::vector<Json> &arguments, Millis limit) {
    std::vector<int> numbers;
    for (std::size_t i = 0; i < peers_.size(); ++i)
        numbers.push_back(peers_[i]->start(call, arguments.at(i)));
    std::vector<Json> answers;
    for (std::size_t i = 0; i < peers_.size(); ++i)
        answers.push_back(peers_[i]->finish(numbers[i], limit));
    return answers;
}

std::uint16_t free_port() {
    // From 32768 on, Linux gives ports to sockets that ask for any port. Another test could then take the port before this one
    // uses it.
    static std::uint16_t port = static_cast<std::uint16_t>(20000 + ::getpid() % 10000);
    for (int tries = 0; tries < 12000; ++tries) {
        port = port >= 32000 ? 20000 : static_cast<std::uint16_t>(port + 1);
        // A Unix socket of this name, which stays open until this process ends, reserves the port among the tests.
        sockaddr_un name{};
        name.sun_family = AF_UNIX;
        const std::string text = "pccl-test-port-" + std::to_string(port);
        text.copy(name.sun_path + 1, text.size());
        const auto length = static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + 1 + text.size());
        const int reservation = ::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
        if (::bind(reservation, reinterpret_cast<sockaddr *>(&name), length) == 0 && tools::can_listen(port)) return port;
        ::close(reservation);
    }
    throw std::runtime_error("no port from 20000 to 32000 is free");
}

::testing::AssertionResult has_code(const Json &answer, pcclResult_t expected) {
    if (code(answer) == expected) return ::testing::AssertionSuccess();
    return ::testing::AssertionFailure() << "expected '" << pcclGetErrorString(expected) << "', got '"
                                         << pcclGetErrorString(code(answer)) << "': " << answer.dump();
}

::testing::AssertionResult all_have_code(const std::vector<Json> &answers, pcclResult_t expected) {
    for (std::size_t i = 0; i < answers.size(); ++i) {
        if (const auto result = has_code(answers[i], expected); !result) {
            return ::testing::AssertionFailure() << "peer " << i << ": " << result.message();
        }
    }
    return ::testing::AssertionSuccess();
}

::testing::AssertionResult all_same(const std::vector<Json> &answers, const char *key) {
    if (const auto result = all_have_code(answers, pcclSuccess); !result) return result;
    for (std::size_t i = 1; i < answers.size(); ++i) {
        if (answers[i].at(key) != answers[0].at(key)) {
            return ::testing::AssertionFailure()
                   << key << " differs: peer 0 " << answers[0].at(key) << ", peer " << i << " " << answers[i].at(key);
        }
    }
    return ::testing::AssertionSuccess();
}

}  // namespace pccl::itest
