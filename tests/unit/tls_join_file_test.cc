#include "tls/join_file.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>

#include "unit/tls_fixture.h"

namespace pccl::tls {
namespace {

using testing::HasSubstr;

class JoinFileTest : public testing::Test {
protected:
    std::optional<std::string> found(std::uint16_t port) const { return must(find_join_string(state, port)); }

    PrivateFolder folder;
    const std::string state = folder / "state";
};

TEST_F(JoinFileTest, ExistsAsLongAsItsObject) {
    EXPECT_EQ(found(5), std::nullopt);
    {
        const auto file = must(JoinFile::create(state, 5, "pccl://host:5"));
        EXPECT_EQ(found(5), "pccl://host:5");
        EXPECT_EQ(found(6), std::nullopt);
    }
    EXPECT_EQ(found(5), std::nullopt);
}

TEST_F(JoinFileTest, BelongsToTheNewestMasterOfThePort) {
    auto old = must(JoinFile::create(state, 5, "pccl://old"));
    const auto present = must(JoinFile::create(state, 5, "pccl://new"));
    old.reset();
    EXPECT_EQ(found(5), "pccl://new");
}

TEST_F(JoinFileTest, MastersAtTwoAddressesShareAPort) {
    const IpAddress first = must(parse_ip("127.0.0.2")), second = must(parse_ip("127.0.0.3"));
    const auto earlier = must(JoinFile::create(state, 5, "pccl://first", first));
    auto later = must(JoinFile::create(state, 5, "pccl://second", second));
    EXPECT_EQ(must(find_join_string(state, 5, first)), "pccl://first");
    EXPECT_EQ(must(find_join_string(state, 5, second)), "pccl://second");
    later.reset();
    EXPECT_EQ(must(find_join_string(state, 5, first)), "pccl://first");
    EXPECT_EQ(must(find_join_string(state, 5, second)), std::nullopt);
}

TEST_F(JoinFileTest, MasterAtAllAddressesReplacesAKilledOne) {
    const IpAddress ip = must(parse_ip("127.0.0.1"));
    const auto killed = must(JoinFile::create(state, 5, "pccl://old", ip));
    const auto present = must(JoinFile::create(state, 5, "pccl://new"));
    EXPECT_EQ(must(find_join_string(state, 5, ip)), "pccl://new");
}

TEST_F(JoinFileTest, SurvivesAForkOfItsMaster) {
    auto file = must(JoinFile::create(state, 5, "pccl://host"));
    const pid_t child = ::fork();
    if (child == 0) {
        file.reset();
        ::_exit(0);
    }
    int status = -1;
    ASSERT_EQ(::waitpid(child, &status, 0), child);
    EXPECT_EQ(status, 0);
    EXPECT_EQ(found(5), "pccl://host");
}

TEST_F(JoinFileTest, IsRefusedIfOthersCanReadIt) {
    const auto file = must(JoinFile::create(state, 5, "pccl://host"));
    std::filesystem::permissions(file->path(), std::filesystem::perms(0604));
    const auto text = find_join_string(state, 5);
    ASSERT_FALSE(text);
    EXPECT_EQ(text.error().code, pcclInvalidArgument);
    EXPECT_THAT(text.error().what, HasSubstr("chmod 600"));
}

TEST_F(JoinFileTest, NeedsAStateFolder) {
    EXPECT_FALSE(JoinFile::create("", 5, "pccl://host"));
    EXPECT_EQ(must(find_join_string("", 5)), std::nullopt);
}

}  // namespace
}  // namespace pccl::tls
