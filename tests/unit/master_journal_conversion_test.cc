// The journals of releases open whole. One of format 1 is converted, and no failure or interruption loses it.
#include "master/journal.h"

#include <csignal>
#include <filesystem>
#include <fstream>
#include <functional>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <linux/capability.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#include "master/sqlite.h"
#include "master_client.h"
#include "unit/tls_fixture.h"

namespace pccl::master::conversion_test {
namespace {

namespace fs = std::filesystem;
using testing::AllOf;
using testing::HasSubstr;

std::string bytes_in(const std::string &file) {
    std::ifstream in(file, std::ios::binary);
    return {std::istreambuf_iterator<char>(in), {}};
}

/// A file as SQLite sees it, without the code under test.
class Database {
public:
    explicit Database(const std::string &file) { EXPECT_EQ(sqlite3_open(file.c_str(), &db_), SQLITE_OK); }
    Database(const Database &) = delete;
    Database &operator=(const Database &) = delete;
    ~Database() { sqlite3_close(db_); }

    int format() const {
        const Statement row = prepare(db_, "PRAGMA user_version");
        return sqlite3_step(row.get()) == SQLITE_ROW ? sqlite3_column_int(row.get(), 0) : -1;
    }
    protocol::NamedValues values() const {
        protocol::NamedValues all;
        for (const Statement row = prepare(db_, "SELECT name, value FROM facts"); sqlite3_step(row.get()) == SQLITE_ROW;) {
            const auto *value = static_cast<const std::byte *>(sqlite3_column_blob(row.get(), 1));
            all[reinterpret_cast<const char *>(sqlite3_column_text(row.get(), 0))].assign(
                value, value + sqlite3_column_bytes(row.get(), 1));
        }
        return all;
    }
    /// Runs the statements as a program would that uses a write-ahead log and is killed.
    void leave_in_log(const std::string &sql) {
        sqlite3_db_config(db_, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1, nullptr);
        EXPECT_EQ(sqlite3_exec(db_, ("PRAGMA journal_mode = WAL; " + sql).c_str(), nullptr, nullptr, nullptr), SQLITE_OK);
    }

private:
    sqlite3 *db_ = nullptr;
};

/// The wait status of a process that runs `work` and exits with its result.
int in_child(const std::function<int()> &work) {
    const pid_t child = ::fork();
    if (child == 0) ::_exit(work());
    int status = -1;
    ::waitpid(child, &status, 0);
    return status;
}

int calls_left = 0;
void count_call() {
    if (calls_left-- == 0) static_cast<void>(::raise(SIGKILL));
}

/// Kills this process when SQLite has made that many changes to files, and begins the next one.
void kill_after_changes(int count) {
    calls_left = count;
    const auto write_at = +[](int file, const void *data, std::size_t size, off_t at) {
        count_call();
        return ::pwrite(file, data, size, at);
    };
    const auto truncate = +[](int file, off_t size) {
        count_call();
        return ::ftruncate(file, size);
    };
    const auto write = +[](int file, const void *data, std::size_t size) {
        count_call();
        return ::write(file, data, size);
    };
    sqlite3_vfs *const files = sqlite3_vfs_find(nullptr);
    for (const char *name : {"pwrite", "pwrite64"})
        files->xSetSystemCall(files, name, reinterpret_cast<sqlite3_syscall_ptr>(write_at));
    files->xSetSystemCall(files, "write", reinterpret_cast<sqlite3_syscall_ptr>(write));
    files->xSetSystemCall(files, "ftruncate", reinterpret_cast<sqlite3_syscall_ptr>(truncate));
}

void limit_file_size(rlim_t bytes) {
    const rlimit size{bytes, bytes}, no_core{0, 0};
    ::setrlimit(RLIMIT_FSIZE, &size);
    ::setrlimit(RLIMIT_CORE, &no_core);
}

class ReleasedJournal : public testing::Test {
protected:
    static std::string sample(const std::string &release, const std::string &name) {
        return bytes_in(PCCL_RELEASED "/" + release + "/files/" + name + ".journal");
    }
    /// Leaves only the journal in the folder.
    void place(const std::string &bytes) const {
        for (const auto &entry : fs::directory_iterator(folder_.path()))
            fs::remove(entry);
        folder_.write("journal", bytes);
    }
    std::string refusal() const {
        const auto journal = Journal::open({path_, false});
        return journal ? "" : journal.error().what;
    }
    /// The values of `old_` in format 2: its view has 24 more bytes, all 0.
    protocol::NamedValues converted_values() const {
        const tls::PrivateFolder other;
        protocol::NamedValues values = Database(other.write("journal", old_)).values();
        wire::Bytes &view = values.at("group/0/view");
        for (const auto &[at, count] : {std::pair{61, 4}, {57, 4}, {49, 4}, {41, 12}})
            view.insert(view.begin() + at, static_cast<std::size_t>(count), std::byte{0});
        return values;
    }
    void expect_converted() const {
        ASSERT_EQ(refusal(), "");
        EXPECT_EQ(Database(path_).format(), 2);
        EXPECT_EQ(Database(path_).values(), converted_values());
        EXPECT_TRUE(bytes_in(copy_) == old_);
        EXPECT_FALSE(fs::exists(copy_ + ".2"));
    }

    const tls::PrivateFolder folder_;
    const std::string path_ = folder_ / "journal", copy_ = path_ + ".format-1", old_ = sample("e9d86e7", "members");
};

TEST_F(ReleasedJournal, Format2IsWrittenAgainWithTheSameBytes) {
    for (const char *name : {"ended", "members", "run"}) {
        place(sample("b2c7941", name));
        const protocol::NamedValues stored = Database(path_).values();
        {
            const auto journal = tls::must(Journal::open({path_, false}));
            EXPECT_FALSE(journal->converted());
            EXPECT_EQ(protocol::encode(journal->record().value_or(protocol::Record{})), stored) << name;
        }
        EXPECT_TRUE(bytes_in(path_) == sample("b2c7941", name));
    }
}

TEST_F(ReleasedJournal, Format1IsConvertedOnceAndKept) {
    place(old_);
    {
        const auto journal = tls::must(Journal::open({path_, false}));
        EXPECT_TRUE(journal->converted());
        const protocol::Record record = journal->record().value_or(protocol::Record{});
        ASSERT_EQ(record.members.size(), 2U);
        EXPECT_EQ(to_string(record.members[1].address), "127.0.0.1:48151");
        EXPECT_EQ(record.groups.at(0).view.path.round_trip_us, 22U);
        EXPECT_EQ(record.groups.at(0).view.why, "peer 2 joined");
        EXPECT_EQ(record.groups.at(0).schema.size(), 7U);
    }
    EXPECT_FALSE(tls::must(Journal::open({path_, false}))->converted());
    expect_converted();
    EXPECT_EQ(fs::status(copy_).permissions(), fs::perms::owner_read | fs::perms::owner_write);
}

TEST_F(ReleasedJournal, EndedRunOfFormat1KeepsItsValues) {
    place(sample("e9d86e7", "ended"));
    ASSERT_EQ(refusal(), "");
    EXPECT_EQ(Database(path_).format(), 2);
    EXPECT_EQ(Database(copy_).format(), 1);
    EXPECT_EQ(Database(path_).values(), Database(copy_).values());
}

TEST_F(ReleasedJournal, CopyOfAnotherRunIsNotOverwritten) {
    place(old_);
    folder_.write("journal.format-1", "an earlier run");
    ASSERT_EQ(refusal(), "");
    EXPECT_EQ(bytes_in(copy_), "an earlier run");
    EXPECT_TRUE(bytes_in(copy_ + ".2") == old_);
}

TEST_F(ReleasedJournal, KillAtEveryWriteLosesNothing) {
    int changes = 0;
    for (bool killed = true; killed; ++changes) {
        SCOPED_TRACE(changes);
        place(old_);
        const int status = in_child([&] {
            kill_after_changes(changes);
            return refusal().empty() ? 0 : 1;
        });
        killed = WIFSIGNALED(status);
        ASSERT_TRUE(killed || status == 0);
        expect_converted();
    }
    EXPECT_GT(changes, 5) << "the conversion was not interrupted";
}

TEST_F(ReleasedJournal, KillDuringTheCopyLosesNothing) {
    place(old_);
    const int status = in_child([&] {
        static_cast<void>(std::signal(SIGXFSZ, SIG_DFL));
        limit_file_size(old_.size() / 2);
        return refusal().empty() ? 0 : 1;
    });
    ASSERT_TRUE(WIFSIGNALED(status));
    EXPECT_FALSE(fs::exists(copy_));
    expect_converted();
}

TEST_F(ReleasedJournal, FullDiskLeavesFormat1) {
    for (const rlim_t room : {old_.size() / 2, old_.size()}) {  // too little for the copy, and for the transaction
        place(old_);
        const int status = in_child([&] {
            static_cast<void>(std::signal(SIGXFSZ, SIG_IGN));
            limit_file_size(room);
            return testing::Value(refusal(), AllOf(HasSubstr("from format 1 to format 2"), HasSubstr("free some space"))) ? 0 : 1;
        });
        EXPECT_EQ(status, 0) << room;
        EXPECT_TRUE(bytes_in(path_) == old_);
        expect_converted();
    }
}

TEST_F(ReleasedJournal, ReadOnlyFolderLeavesFormat1) {
    place(old_);
    fs::permissions(folder_.path(), fs::perms::owner_read | fs::perms::owner_exec);
    const int status = in_child([&] {
        // Without its capabilities, root cannot write there either.
        __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
        std::array<__user_cap_data_struct, 2> none{};
        if (::syscall(SYS_capset, &header, none.data()) != 0) return 2;
        return testing::Value(refusal(), AllOf(HasSubstr("Permission denied"), HasSubstr("Make its folder writable"))) ? 0 : 1;
    });
    fs::permissions(folder_.path(), fs::perms::owner_all);
    EXPECT_EQ(status, 0);
    EXPECT_TRUE(bytes_in(path_) == old_);
    expect_converted();
}

TEST_F(ReleasedJournal, DamagedFileIsRefusedAndUnchanged) {
    for (const char *release : {"e9d86e7", "b2c7941"}) {
        std::string changed = sample(release, "members");
        const std::string cut = changed.substr(0, changed.size() / 2);
        changed.at(changed.find("peer 2 joined")) ^= 1;
        for (const std::string &bytes : {changed, cut}) {
            place(bytes);
            EXPECT_THAT(refusal(), AllOf(HasSubstr("cannot be used"), HasSubstr("--journal new:"))) << release;
            EXPECT_TRUE(bytes_in(path_) == bytes);
            EXPECT_FALSE(fs::exists(copy_));
        }
    }
}

TEST_F(ReleasedJournal, WriteAheadLogIsPartOfBothFiles) {
    place(sample("e9d86e7", "ended"));
    const tls::PrivateFolder other;
    const std::string members = other.write("journal", old_);
    Database(path_).leave_in_log("ATTACH '" + members + "' AS other; REPLACE INTO facts SELECT * FROM other.facts");
    ASSERT_GT(fs::file_size(path_ + "-wal"), 0U);
    ASSERT_EQ(refusal(), "");
    EXPECT_FALSE(fs::exists(path_ + "-wal"));
    EXPECT_EQ(Database(path_).values(), converted_values());
    EXPECT_EQ(Database(copy_).values(), Database(members).values());
}

TEST_F(ReleasedJournal, NewerFormatIsRefusedAndUnchanged) {
    place(old_);
    Database(path_).leave_in_log("PRAGMA user_version = 3");
    const std::string file = bytes_in(path_), log = bytes_in(path_ + "-wal");
    EXPECT_THAT(refusal(), AllOf(HasSubstr("format 3, this release reads up to format 2"), HasSubstr("Update PCCL")));
    EXPECT_TRUE(bytes_in(path_) == file);
    EXPECT_TRUE(bytes_in(path_ + "-wal") == log);
}

TEST_F(ReleasedJournal, NewcomerDoesNotWaitForMembersOfFormat1) {
    place(old_);
    ServerOptions options = test::on_loopback();
    options.journal = path_;
    options.protocol.recovery_window = std::chrono::hours(1);
    const test::Running running(options);
    test::Client client(running.address());
    ASSERT_TRUE(client.hello());
    const PeerId id = client.await<wire::Welcome>().value_or(wire::Welcome{}).you;
    ASSERT_GT(id, PeerId{2}) << "it was not welcomed, or has the id of a former member";
    EXPECT_EQ(client.await<wire::View>().value_or(wire::View{}).ring, std::vector{id});
    // The schema of the former members does not bind it.
    ASSERT_TRUE(client.send(wire::OfferState{1, 0, wire::Strategy::enforce_popular, false, {{"other", op::Type::f32, 3}}}));
    EXPECT_TRUE(client.await<wire::SyncCommit>());
}

}  // namespace
}  // namespace pccl::master::conversion_test
