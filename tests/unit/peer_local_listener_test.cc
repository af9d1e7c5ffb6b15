// Peers of one run find each other on this host by their ids.
#include "peer/link/local_listener.h"

#include <cstring>
#include <vector>

#include <asio/io_context.hpp>
#include <gtest/gtest.h>

#include <sys/resource.h>
#include <unistd.h>

namespace pccl::peer {
namespace {

/// The names of the sockets are common to the whole host, where other tests run at the same time.
Secret secret_of(std::uint8_t run) {
    Secret secret{run};
    const pid_t process = ::getpid();
    std::memcpy(&secret[1], &process, sizeof process);
    return secret;
}

class LocalListenerTest : public testing::Test {
protected:
    asio::io_context io;
    std::vector<Fd> taken;
    LocalListener listener{io, [this](Fd socket) { taken.push_back(std::move(socket)); }};
    const Secret run = secret_of(1), other_run = secret_of(2);

    void SetUp() override {
        if (::geteuid() == 65534) GTEST_SKIP() << "the user nobody has no local connections";
    }
    void poll() {
        io.restart();
        io.poll();
    }
};

TEST_F(LocalListenerTest, TakesConnectionsToItsPeerAndRun) {
    listener.listen(run, PeerId{7});
    EXPECT_TRUE(LocalListener::dial(run, PeerId{7}));
    EXPECT_FALSE(LocalListener::dial(run, PeerId{8}));
    EXPECT_FALSE(LocalListener::dial(other_run, PeerId{7}));
    poll();
    EXPECT_EQ(taken.size(), 1u);
}

TEST_F(LocalListenerTest, NewIdentityReplacesTheOldOne) {
    listener.listen(run, PeerId{7});
    listener.listen(run, PeerId{9});
    EXPECT_FALSE(LocalListener::dial(run, PeerId{7}));
    EXPECT_TRUE(LocalListener::dial(run, PeerId{9}));
    poll();
    EXPECT_EQ(taken.size(), 1u);
}

TEST_F(LocalListenerTest, AcceptsAgainAfterLackOfDescriptors) {
#ifdef __SANITIZE_ADDRESS__
    GTEST_SKIP() << "the sanitizer of undefined behaviour needs descriptors itself";
#endif
    listener.listen(run, PeerId{7});
    const Fd waiting = LocalListener::dial(run, PeerId{7});
    ASSERT_TRUE(waiting);
    rlimit before{};
    ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
    rlimit none = before;
    none.rlim_cur = 0;  // descriptors that are open stay open
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &none), 0);
    poll();
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
    EXPECT_TRUE(taken.empty());
    listener.resume();
    poll();
    EXPECT_EQ(taken.size(), 1u);
}

}  // namespace
}  // namespace pccl::peer
