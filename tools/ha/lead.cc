// See lead.h.
#include "ha/lead.h"

#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <vector>

#include <sys/wait.h>
#include <unistd.h>

#include "base/newer_format.h"
#include "common/child.h"
#include "common/names.h"
#include "master/key_folder.h"
#include "tls/authority.h"
#include "tls/private_file.h"

namespace pccl::tools {
namespace {

namespace fs = std::filesystem;
using Clock = std::chrono::steady_clock;
using master::key_folder_of;
using std::chrono::milliseconds;

constexpr const char *kLeader = "leader", *kJournal = "journal", *kKeys = "keys/", *kFormatKey = "format";
/// Covers the names of the keys and their encryption. The journal and the key folder have formats of their own.
constexpr int kStoreFormat = 1;
constexpr const char *kSupervised = "PCCL_MASTER_SUPERVISED";
constexpr milliseconds kAskAgain{250}, kLook{20}, kStoreAgain{100};

[[noreturn]] void end_term(const char *why) {
    std::fprintf(stderr, "pccl-master: no longer leads: %s\n", why);
    std::_Exit(kExitNoLead);
}

/// Reads a file in another process: SQLite's locks end when any descriptor of the file is closed in this one.
std::string content_of(const fs::path &file) {
    Child reader = Child::spawn({"/bin/cat", file.string()}, {.capture_stdout = true, .pipe_stdin = false, .stderr_file = ""});
    std::string text;
    char part[4096];
    for (ssize_t got = 0; (got = ::read(reader.output(), part, sizeof part)) > 0;)
        text.append(part, static_cast<std::size_t>(got));
    reader.wait();
    return text;
}

/// Renames the files of another run that this machine has under the same name.
void set_aside(const std::string &journal) {
    const std::string old = journal + ".old-" + std::to_string(std::time(nullptr));
    std::fprintf(stderr, "pccl-master: %s belongs to another run, and is now %s\n", journal.c_str(), old.c_str());
    std::error_code none;
    fs::rename(journal, old, none);
    fs::rename(key_folder_of(journal), key_folder_of(old));
}

void write(const fs::path &file, const std::string &content) {
    if (const Status written = tls::write_private_file(file.string(), content); !written)
        throw std::runtime_error(written.error().what);
}

/// Throws std::runtime_error if the format is newer. False: the store has no number, which means format 1. The number is not
/// encrypted, so that every release can read it.
bool check_format(Store &store) {
    const auto format = store.read(kFormatKey);
    if (const Status known = check_format_text("the run in the store of --ha", format.value_or("1"), kStoreFormat); !known)
        throw std::runtime_error(known.error().what);
    return format.has_value();
}

}  // namespace

Lead::~Lead() {
    ends_ = true;
    if (keep_.joinable()) keep_.join();
    if (watch_.joinable()) watch_.join();
    try {
        if (revision_ != 0) store_->revoke_lease(lease_);  // another master leads at once
    } catch (const std::exception &) {                     // it expires by itself
    }
}

bool Lead::take(const std::function<bool()> &stopped) {
    std::string said;
    const auto say = [&](const std::string &what) {
        if (what != said) std::fprintf(stderr, "pccl-master: %s\n", what.c_str());
        said = what;
    };
    while (!stopped()) {
        try {
            check_format(*store_);  // a master that cannot continue the run must not take the lead from one that can
            const auto leader = store_->read(kLeader);
            if (leader) {
                say("waits, because " + *leader + " leads the run");
            } else {
                const auto begin = Clock::now();
                lease_ = store_->grant_lease(kLease);
                if (const auto created =
                        store_->create(kLeader, host_name() + " (process " + std::to_string(::getpid()) + ")", lease_)) {
                    revision_ = *created;
                    valid_until_ = begin + kLease;
                    watch_ = std::thread([this] { watch(); });
                    keep_ = std::thread([this] { keep(); });
                    say("leads the run");
                    restore();
                    return true;
                }
                store_->revoke_lease(lease_);
            }
        } catch (const NoAnswer &error) {
            say(error.what());
        }
        std::this_thread::sleep_for(kAskAgain);
    }
    return false;
}

/// Puts the stored files in the place of those of this machine.
void Lead::restore() {
    const auto open = [&](const std::string &name, const std::string &sealed) {
        auto content = open_sealed(key_, name, sealed);
        if (!content)
            throw std::runtime_error("the stored " + name +
                                     " was encrypted with another key. Use the same --ha-key on all machines");
        return std::move(*content);
    };
    for (;; std::this_thread::sleep_for(kStoreAgain)) {
        try {
            if (!check_format(*store_) && !store_->write(kFormatKey, std::to_string(kStoreFormat), kLeader, revision_))
                end_term("another master leads the run");
            const auto journal = store_->read(kJournal);
            const auto keys = store_->read_all(kKeys);
            const fs::path folder = key_folder_of(journal_);
            fs::create_directories(fs::path(journal_).parent_path());
            std::map<std::string, std::string> files;
            for (const auto &[name, sealed] : keys)
                files[name.substr(std::string(kKeys).size())] = open(name, sealed);
            const std::string run = journal ? open(kJournal, *journal) : "";
            if (!files.empty()) {
                const fs::path authority = folder / tls::Authority::kCertificateFile;
                if (fs::exists(authority) && content_of(authority) != files[authority.filename()]) set_aside(journal_);
                fs::remove_all(folder);
                if (const Status made = tls::make_private_folder(folder.string()); !made)
                    throw std::runtime_error(made.error().what);
            }
            for (const auto &[name, content] : files)
                write(folder / name, content);
            if (!journal) return;
            // SQLite would undo an interrupted write of the former file in the new one.
            fs::remove(journal_ + "-journal");
            write(journal_, run);
            return;
        } catch (const NoAnswer &) {  // watch() ends this process if it takes too long
        }
    }
}

void Lead::put(Store &store, const std::string &name, const std::string &content) {
    const std::string sealed = seal(key_, name, content);
    for (;; std::this_thread::sleep_for(kStoreAgain)) {
        try {
            if (!store.write(name, sealed, kLeader, revision_)) end_term("another master leads the run");
            return;
        } catch (const NoAnswer &) {
            if (expired()) end_term("the store does not answer");
        }
    }
}

void Lead::store_journal(const void *content, std::size_t size) {
    put(*store_, kJournal, std::string(static_cast<const char *>(content), size));
}

void Lead::put_changed_keys(Store &store) {
    for (const auto &entry : fs::directory_iterator(key_folder_of(journal_))) {
        const std::string name = entry.path().filename().string();
        if (!entry.is_regular_file() || name.ends_with("-journal")) continue;
        const auto time = entry.last_write_time();
        if (const auto known = stored_.find(name); known != stored_.end() && known->second == time) continue;
        put(store, kKeys + name, content_of(entry.path()));
        stored_[name] = time;
    }
}

void Lead::store_keys() {
    put_changed_keys(*store_);
    has_keys_ = true;
}

/// Renews the lease, and stores new tokens.
void Lead::keep() {
    while (!ends_) {
        const auto begin = Clock::now();
        try {
            if (!keeper_->renew_lease(lease_)) end_term("its lease has expired");
            valid_until_ = begin + kLease;
            if (has_keys_) put_changed_keys(*keeper_);
        } catch (const std::exception &) {  // watch() ends this process if it takes too long
        }
        while (!ends_ && Clock::now() < begin + kLease / 4)
            std::this_thread::sleep_for(kLook);
    }
}

/// Ends the process when the lease may have expired: another master then leads.
void Lead::watch() const {
    while (!ends_) {
        if (expired()) end_term("the store has not answered for 3 s, or this process was paused");
        std::this_thread::sleep_for(kLook);
    }
}

bool is_supervised() { return std::getenv(kSupervised) != nullptr; }

int supervise(int argc, char **argv) {
    static volatile std::sig_atomic_t signalled = 0;
    for (const int number : {SIGTERM, SIGINT, SIGHUP}) {
        struct sigaction action {};
        action.sa_handler = [](int received) { signalled = received; };
        ::sigaction(number, &action, nullptr);
    }
    ::setenv(kSupervised, "1", 1);
    std::vector<std::string> command{self_path()};
    command.insert(command.end(), argv + 1, argv + argc);
    for (;;) {
        Child child = Child::spawn(command);
        std::optional<int> status;
        while (!(status = child.wait(milliseconds(100)))) {
            if (signalled == 0) continue;
            child.signal(signalled);
            signalled = 0;
        }
        if (!WIFEXITED(*status)) {
            std::fprintf(stderr, "pccl-master: the process of the master %s, and starts again\n",
                         describe_status(*status).c_str());
        } else if (WEXITSTATUS(*status) != kExitNoLead) {
            return WEXITSTATUS(*status);
        }
        ::usleep(100'000);
    }
}

}  // namespace pccl::tools
