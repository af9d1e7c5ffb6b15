// The records of a real link: the status and the log name them, and a bad tag leaves no trace in the buffer of a call.
#include "busy_run.h"
#include "proxy.h"
#include "status/keep_text.h"
#include "tls/sodium.h"

#include <gmock/gmock.h>
#include <pccl/exchange.h>
#include <pccl/master.h>

#include <array>
#include <cmath>
#include <cstdlib>
#include <functional>
#include <future>
#include <optional>

namespace pccl::itest {
namespace {

/// Sets a variable of the environment for the processes and communicators that are made meanwhile.
class ScopedVariable {
public:
    ScopedVariable(const char *name, const char *value) : name_(name) {
        if (const char *const old = std::getenv(name)) old_ = old;
        ::setenv(name, value, 1);
    }
    ~ScopedVariable() { old_ ? ::setenv(name_, old_->c_str(), 1) : ::unsetenv(name_); }
    ScopedVariable(const ScopedVariable &) = delete;
    ScopedVariable &operator=(const ScopedVariable &) = delete;

private:
    const char *name_;
    std::optional<std::string> old_;
};

/// Returns the `records` of each link in the status, ordered by the link's peers.
std::vector<std::string> records_in_status(const std::string &master) {
    pcclCommConfig_t config{};
    tools::require("pcclInit", pcclInit());
    tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
    config.master_address = master.c_str();
    std::string text;
    tools::require("pcclReadStatus", pcclReadStatus(&config, pcclStatusRun, 0, &tools::keep_text, &text));
    const Json status = Json::parse(text);
    std::vector<std::string> records;
    for (const Json &link : status.at("links"))
        records.push_back(link.at("records"));
    return records;
}

TEST(LinkRecords, AreNamedByTheStatusAndTheLog) {
    if (tls::sodium() == nullptr) GTEST_SKIP() << tls::why_no_sodium();
    const ScopedVariable level("PCCL_LOG_LEVEL", "INFO");
    const ScopedVariable automatic("PCCL_RECORDS", "auto");
    BusyRun run(std::vector(2, PeerOptions{.tcp = true}));
    {
        const ScopedVariable forced("PCCL_RECORDS", "TLS");
        run.admit_newcomer();
    }
    ASSERT_TRUE(run.continues());
    EXPECT_THAT(records_in_status(run.join_string), testing::ElementsAre("aegis", "tls", "tls"));
    for (const std::size_t member : {0, 1}) {
        EXPECT_EQ(count(run.log_of(member), "uses AEGIS records"), 1U) << run.log_of(member);
        EXPECT_EQ(count(run.log_of(member), "the link to peer 3 uses TLS records"), 1U) << run.log_of(member);
    }
    run.end();
}

TEST(LinkRecords, AreNoneInSharedMemoryAndWithoutEncryption) {
    const ScopedVariable local("PCCL_LOCAL_LINKS", "auto");
    const ScopedVariable insecure("PCCL_INSECURE", "1");
    MasterProcess master({"--insecure"});
    const std::string address = "127.0.0.1:" + std::to_string(master.port());
    World world({.master = address});
    world.join(2);
    world.join(1, {.tcp = true});
    EXPECT_THAT(records_in_status(address), testing::ElementsAre("memory", "plain", "plain"));
}

TEST(LinkRecords, UnknownSettingIsRefused) {
    const ScopedVariable unknown("PCCL_RECORDS", "aes");
    MasterProcess master;
    const Json answer = try_to_join(token_command(master, {"show"}), master.folder() + "/peer");
    EXPECT_TRUE(has_code(answer, pcclInvalidArgument));
    EXPECT_THAT(answer.at("error").get<std::string>(), testing::ContainsRegex("PCCL_RECORDS.*aes.*Set auto or tls"));
}

// ---------------------------------------------------------------------------------------------------------------- a bad tag --

/// Two members in this process, whose one lane passes a man in the middle. He changes the first full record after a share of the
/// buffer's bytes, which is the parameter. Near the end of a call, all chunks are final and arrive in the caller's buffer.
class BadTag : public testing::TestWithParam<double> {
protected:
    using Values = std::vector<float>;
    using Call = std::function<pcclResult_t(std::size_t member, Values &buffer, pcclReduceReport_t &report)>;
    static constexpr std::size_t kCount = 1 << 20;

    BadTag() {
        tools::require("pcclInit", pcclInit());
        tools::require("pcclReduceOptionsInit", pcclReduceOptionsInit(&options));
        options.algorithm = pcclAlgorithmRing;
        descriptor.count = kCount;
        descriptor.src_descriptor.datatype = pcclFloat;
        const std::string join_string = token_command(master_, {"show"});
        for (std::size_t i = 0; i < comms.size(); ++i)
            comms.at(i) = create(join_string, ports_.at(i), proxies_.at(i).address());
        at_both([this](std::size_t i) {
            tools::require("pcclConnect", pcclConnect(comms.at(i).get()));
            while (tools::attribute(comms.at(i).get(), PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE) < 2)
                tools::require("pcclUpdateTopology", pcclUpdateTopology(comms.at(i).get()));
        });
    }

    /// No value is zero, and the average of two lists is exact.
    static Values values_from(float least) {
        Values values(kCount);
        for (std::size_t i = 0; i < kCount; ++i)
            values[i] = least + static_cast<float>(i % 1000);
        return values;
    }
    static Values input_of(std::size_t member) { return values_from(member == 0 ? 1 : 5); }

    /// Each call must give `expected`, or fail and leave the input, after which it is repeated.
    void expect_right_or_restored(const Call &call, const Values &expected) {
        for (Proxy &proxy : proxies_)
            proxy.tamper(Tamper::alter, Way::either, 16384, static_cast<std::size_t>(GetParam() * kCount * sizeof(float)));
        std::atomic<unsigned> recoveries = 0;
        at_both([&](std::size_t member) {
            Values buffer = input_of(member);
            pcclReduceReport_t report{};
            tools::require("pcclReduceReportInit", pcclReduceReportInit(&report));
            for (pcclResult_t result; (result = call(member, buffer, report)) != pcclSuccess; ++recoveries) {
                ASSERT_EQ(result, pcclRankConnectionLost) << pcclGetLastError();
                ASSERT_TRUE(buffer == input_of(member)) << "the failed call has changed the buffer of member " << member;
            }
            recoveries += report.repairs;
            EXPECT_TRUE(buffer == expected) << "member " << member << " has a wrong result";
        });
        EXPECT_TRUE(proxies_[0].tampered() || proxies_[1].tampered());
        EXPECT_GT(recoveries, 0U);
    }

    void expect_average_in_place() {
        descriptor.op = pcclAvg;
        const auto average = [this](std::size_t member, Values &buffer, pcclReduceReport_t &report) {
            return pcclAllReduceWithOptions(buffer.data(), buffer.data(), &descriptor, &options, comms.at(member).get(), &report);
        };
        expect_right_or_restored(average, values_from(3));
    }

private:
    static tools::Comm create(const std::string &join_string, std::uint16_t port, const std::string &advertised) {
        pcclCommConfig_t config{};
        tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
        config.master_address = join_string.c_str();
        config.listen_port_first = port;
        config.advertise_address = advertised.c_str();
        config.local_links = pcclLocalLinksTcp;
        config.p2p_connection_pool_size = 1;
        config.compression = pcclCompressionOff;
        pcclComm_t *comm = nullptr;
        tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &comm));
        return tools::Comm(comm);
    }

    static void at_both(const std::function<void(std::size_t)> &body) {
        auto second = std::async(std::launch::async, body, 1);
        body(0);
        second.get();
    }

    MasterProcess master_;
    const std::array<std::uint16_t, 2> ports_{free_port(), free_port()};
    std::array<Proxy, 2> proxies_{Proxy(ports_[0]), Proxy(ports_[1])};

protected:
    std::array<tools::Comm, 2> comms;  ///< They end before the proxies and the master.
    pcclReduceDescriptor_t descriptor{};
    pcclReduceOptions_t options{};
};
INSTANTIATE_TEST_SUITE_P(After, BadTag, testing::Values(0.1, 0.6, 0.99),
                         [](const auto &share) { return std::to_string(std::lround(100 * share.param)) + "Percent"; });

TEST_P(BadTag, AllReduceInPlaceRestoresItsInput) {
    options.on_peer_loss = pcclLossPolicyRetry;
    expect_average_in_place();
}

TEST_P(BadTag, AllReduceInPlaceIsRepaired) {
    options.on_peer_loss = pcclLossPolicyRepair;
    expect_average_in_place();
}

TEST_P(BadTag, BroadcastRestoresAKeptBuffer) {
    options.keep_recvbuff = true;
    pcclPeerId_t root{};
    tools::require("pcclGetPeerId", pcclGetPeerId(comms[0].get(), &root));
    const auto broadcast = [&](std::size_t member, Values &buffer, pcclReduceReport_t &report) {
        return pcclBroadcast(buffer.data(), buffer.data(), &descriptor, &root, &options, comms.at(member).get(), &report);
    };
    expect_right_or_restored(broadcast, input_of(0));
}

}  // namespace
}  // namespace pccl::itest
