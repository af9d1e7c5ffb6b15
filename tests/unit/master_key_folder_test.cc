#include "master/key_folder.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/tls_fixture.h"

namespace pccl::master {
namespace {

using testing::HasSubstr;

std::string error_of(const std::string &folder) {
    const auto addresses = read_address(folder);
    if (addresses) return "";
    EXPECT_EQ(addresses.error().code, pcclInvalidArgument);
    return addresses.error().what;
}

TEST(KeyFolder, IsNextToTheJournal) { EXPECT_EQ(key_folder_of("/var/run.journal"), "/var/run.journal.keys"); }

TEST(KeyFolder, KeepsTheNewestAddresses) {
    const tls::PrivateFolder folder;
    ASSERT_TRUE(write_address(folder.path(), {{"old", 1}}));
    ASSERT_TRUE(write_address(folder.path(), {{"host", 5}, {"fe80::1%lo", 6}}));
    const auto addresses = tls::must(read_address(folder.path()));
    ASSERT_EQ(addresses.size(), 2u);
    EXPECT_EQ(to_string(addresses[0]), "host:5");
    EXPECT_EQ(to_string(addresses[1]), "[fe80::1%lo]:6");
}

TEST(KeyFolder, ErrorSuggestsTheAddressOption) {
    const tls::PrivateFolder folder;
    EXPECT_THAT(error_of(folder.path()), HasSubstr("no master has recorded its address"));
    folder.write("address", "");
    EXPECT_THAT(error_of(folder.path()), HasSubstr("is empty. Pass --address"));
    folder.write("address", "host:5\na:b:c\n");
    EXPECT_THAT(error_of(folder.path()), HasSubstr("is damaged"));
    folder.write("address", "host:5\n", 0644);
    EXPECT_THAT(error_of(folder.path()), HasSubstr("chmod 600"));
}

}  // namespace
}  // namespace pccl::master
