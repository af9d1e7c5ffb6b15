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
#include "common/say.h"
#include "master/key_folder.h"
#include "tls/authority.h"
#include "tls/private_file.h"

namespace pccl::tools {
namespace {

namespace fs = std::filesystem;
using Clock = std::chrono::steady_clock;
using master::key_folder_of;
using std::chrono::milliseconds;

constexpr const char *kLeader = "leader", *kKeys = "keys/", *kFormatKey = "format";
/// Covers the names of the keys and their encryption. The journal and the key folder have formats of their own.
constexpr int kStoreFormat = 2;
constexpr const char *kSupervised = "PCCL_MASTER_SUPERVISED";
constexpr milliseconds kAskAgain{250}, kLook{20}, kStoreAgain{100};
constexpr std::chrono::seconds kProveAgain{60}, kLongestWrite{10}, kLongestEnd{4};
/// A file that has changed this recently can change again without a new time.
constexpr milliseconds kSettled{50};
constexpr const char *kTokens = "tokens", *kPaused = "this process was paused for";

void tell(const std::string &text, const char *level = "info") { say("pccl-master", text, level); }

[[noreturn]] void end_term(const std::string &why) {
    tell("no longer leads: " + why, "error");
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
    tell(journal + " belongs to another run, and is now " + old, "warn");
    std::error_code none;
    fs::rename(journal, old, none);
    fs::rename(key_folder_of(journal), key_folder_of(old));
}

void write(const fs::path &file, const std::string &content) {
    if (const Status written = tls::write_private_file(file.string(), content); !written)
        throw std::runtime_error(written.error().what);
}

/// Throws std::runtime_error if the format is newer. False: it is older; no number means format 1. The number is not
/// encrypted, so that every release can read it.
bool check_format(Store &store) {
    const auto format = store.read(kFormatKey);
    if (const Status known = check_format_text("the run in the store of --ha", format.value_or("1"), kStoreFormat); !known)
        throw std::runtime_error(known.error().what);
    return format == std::to_string(kStoreFormat);
}

}  // namespace

Lead::Lead(const StoreMaker &store, std::vector<SharedKey> keys, const std::string &journal, milliseconds longest_silence)
    : store_(store()), keeper_(store()), keys_(std::move(keys)), journal_(fs::absolute(journal)),
      longest_silence_(longest_silence), mark_(journal_),
      stored_journal_({
          [this](const std::string &name) { return get(name); },
          [this](const std::string &name, const std::string &value) { put(*store_, name, value); },
          [this](const std::string &begin, const std::string &end) {
              insist([&] {
                  store_->erase(begin, end);
                  return true;
              });
          },
          [this](std::int64_t revision) { return compact(revision); },
      }),
      space_(store()) {}

Lead::~Lead() {
    ends_ = true;
    if (keep_.joinable()) keep_.join();
    if (watch_.joinable()) watch_.join();
    try {
        if (revision_ != 0) store_->revoke_lease(lease_);  // another master leads at once
    } catch (const std::exception &) {                     // it expires by itself
    }
}

std::string Lead::open(const std::string &name, const std::string &sealed) const {
    for (const SharedKey &key : keys_) {
        if (auto content = open_sealed(key, name, sealed)) return std::move(*content);
    }
    throw std::runtime_error("the stored " + name + " was encrypted with another key. Use the same --ha-key on all machines");
}

std::optional<std::string> Lead::get(const std::string &name) {
    const auto sealed = store_->read(name);
    return sealed ? std::optional(open(name, *sealed)) : std::nullopt;
}

/// Throws unless this master can read the run, may write it, and can write its own folder. False: nothing is stored yet.
bool Lead::prove(const std::string &leader) {
    check_format(*store_);
    const bool has_journal = get(StoredJournal::kHead) || get(StoredJournal::kWhole);
    const auto files = store_->read_all(kKeys);
    for (const auto &[name, sealed] : files)
        open(name, sealed);
    for (const char *name : {kLeader, StoredJournal::kHead})
        (void)store_->write(name, "", kLeader, -1);  // no key has this revision, but the store checks the permission
    mark_.name_leader(leader);
    return has_journal || !files.empty();
}

bool Lead::try_to_lead() {
    const std::string self = host_name() + " (process " + std::to_string(::getpid()) + ")";
    prove(self);  // a master that cannot continue the run must not take the lead from one that can
    const auto begin = Clock::now();
    lease_ = store_->grant_lease(std::chrono::duration_cast<std::chrono::seconds>(kLease));
    const auto created = store_->create(kLeader, self, lease_);
    if (!created) {
        store_->revoke_lease(lease_);
        return false;
    }
    revision_ = *created;
    valid_until_ = begin + kLease;
    watched_at_ = Clock::now();
    watch_ = std::thread([this] { watch(); });
    keep_ = std::thread([this] { keep(); });
    return true;
}

bool Lead::take(const std::function<bool()> &stopped) {
    std::string said, proven_with;
    const auto say_once = [&](const std::string &what, const char *level) {
        if (what != std::exchange(said, what)) tell(what, level);
    };
    for (Clock::time_point prove_at; revision_ == 0;) {
        if (stopped()) return false;
        try {
            const auto leader = store_->read(kLeader);
            if (!leader && try_to_lead()) break;
            if (leader && (*leader != proven_with || Clock::now() >= prove_at)) {
                const bool proven = prove(proven_with = *leader);
                prove_at = Clock::now() + (proven ? kProveAgain : std::chrono::seconds(1));
                say_once("waits, because " + *leader + " leads the run" + (proven ? ". It can take over" : ""), "info");
            }
        } catch (const NoAnswer &silence) {
            say_once(silence.what(), "warn");
            prove_at = {};
        } catch (const Refusal &refusal) {
            if (refusal.by_settings) throw;
            say_once(refusal.what(), "error");
            prove_at = {};
        }
        std::this_thread::sleep_for(kAskAgain);
    }
    tell("leads the run");
    restore();
    mark_.lock();
    space_.start();
    return true;
}

/// Puts the stored files in the place of those of this machine.
void Lead::restore() {
    insist([&] {
        const auto journal = stored_journal_.load();
        const auto keys = store_->read_all(kKeys);
        const fs::path folder = key_folder_of(journal_);
        std::map<std::string, std::string> files;
        for (const auto &[name, sealed] : keys)
            files[name.substr(std::string(kKeys).size())] = open(name, sealed);
        if (!check_format(*store_) && !store_->write(kFormatKey, std::to_string(kStoreFormat), kLeader, revision_)) return false;
        if (!files.empty()) {
            const fs::path authority = folder / tls::Authority::kCertificateFile;
            if (fs::exists(authority) && content_of(authority) != files[authority.filename()]) set_aside(journal_);
            fs::remove_all(folder);
            if (const Status made = tls::make_private_folder(folder.string()); !made) throw std::runtime_error(made.error().what);
        }
        for (const auto &[name, content] : files) {
            write(folder / name, content);
            stored_[name].content = content;
        }
        if (!journal) return true;
        // SQLite would undo an interrupted write of the former file in the new one.
        fs::remove(journal_ + "-journal");
        write(journal_, *journal);
        return true;
    });
}

/// Returns when `write` has returned true. Otherwise no peer must receive the change, so this process ends.
void Lead::insist(const std::function<bool()> &write) const {
    for (const auto end = Clock::now() + kLongestWrite;; std::this_thread::sleep_for(kStoreAgain)) {
        try {
            if (!write()) end_term("another master leads the run");
            return;
        } catch (const NoAnswer &silence) {
            if (expired() || Clock::now() >= end) end_term(silence.what());
        } catch (const Refusal &refusal) {
            end_term(refusal.what());
        }
    }
}

void Lead::put(Store &store, const std::string &name, const std::string &content) {
    const std::string sealed = seal(keys_.front(), name, content);
    insist([&] { return store.write(name, sealed, kLeader, revision_); });
    space_.note_written(sealed.size());
}

std::int64_t Lead::compact(std::int64_t revision) {
    try {
        const std::int64_t present = store_->compact(revision);
        if (revision != 0) tell("etcd is compacted up to revision " + std::to_string(revision));
        not_compacted_.clear();
        return present;
    } catch (const std::exception &error) {
        if (std::exchange(not_compacted_, error.what()) != error.what()) {
            tell("the history of the run stays in etcd: " + not_compacted_ +
                     ". Unless etcd is compacted otherwise, start it with --auto-compaction-retention 1h",
                 "warn");
        }
        return store_->revision();
    }
}

void Lead::store_journal(const void *content, std::size_t size) {
    end_if_silent_since(watched_at_, kPaused);
    try {
        if (size == 0) throw std::bad_alloc();
        const auto begin = Clock::now();
        stored_journal_.store({static_cast<const char *>(content), size});
        end_if_silent_since(begin, "a write to the store took");
    } catch (const std::exception &error) {
        end_term(std::string("the journal cannot be stored: ") + error.what());
    }
}

void Lead::put_changed_keys(Store &store) {
    std::error_code none;  // with --insecure there is no folder
    const fs::path folder = key_folder_of(journal_);
    for (const auto &entry : fs::directory_iterator(folder, none)) {
        const std::string name = entry.path().filename().string();
        const auto time = entry.last_write_time(none);
        if (none || !entry.is_regular_file(none) || name.ends_with("-journal") || stored_[name].read_at == time) continue;
        const bool settled = std::chrono::abs(fs::file_time_type::clock::now() - time) > kSettled;
        const std::string content = content_of(entry.path());
        if (entry.last_write_time(none) != time || fs::exists(folder / (name + "-journal"), none))
            continue;  // it is being written
        if (stored_[name].content != content) put(store, kKeys + name, content);
        stored_[name] = {content, settled ? time : fs::file_time_type()};
        if (name == kTokens && settled) mark_.note_stored(time);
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
        } catch (const std::exception &error) {  // watch() ends this process if it takes too long
            tell(error.what(), "warn");
        }
        while (!ends_ && Clock::now() < begin + kLease / 4)
            std::this_thread::sleep_for(kLook);
    }
}

void Lead::end_if_silent_since(Clock::time_point since, const char *why) const {
    const auto silent = std::chrono::duration_cast<milliseconds>(Clock::now() - since);
    if (silent > longest_silence_)
        end_term(std::string(why) + " " + std::to_string(silent.count()) + " ms, so that peers look for another master");
}

/// Ends the process when the lease may have expired: another master then leads.
void Lead::watch() {
    while (!ends_) {
        const auto now = Clock::now();
        if (expired()) end_term("the store has not answered for 3 s, or this process was paused");
        end_if_silent_since(watched_at_, kPaused);
        watched_at_ = now;
        std::this_thread::sleep_for(kLook);
    }
}

bool is_supervised() { return std::getenv(kSupervised) != nullptr; }

int supervise(std::vector<std::string> command) {
    static volatile std::sig_atomic_t ended_by = 0, hung_up = 0;
    for (const int number : {SIGTERM, SIGINT, SIGHUP}) {
        struct sigaction action {};
        action.sa_handler = [](int received) { (received == SIGHUP ? hung_up : ended_by) = received; };
        ::sigaction(number, &action, nullptr);
    }
    ::setenv(kSupervised, "1", 1);
    command.front() = self_path();
    while (ended_by == 0) {
        Child child = Child::spawn(command);
        std::optional<int> status;
        while (ended_by == 0 && !(status = child.wait(milliseconds(100)))) {
            if (hung_up == 0) continue;
            hung_up = 0;
            child.signal(SIGHUP);
        }
        if (!status) {
            child.signal(ended_by);
            if (!child.wait(kLongestEnd)) tell("the process of the master does not end, and is killed", "warn");
            break;
        }
        if (!WIFEXITED(*status)) {
            tell("the process of the master " + describe_status(*status) + ", and starts again", "warn");
        } else if (WEXITSTATUS(*status) != kExitNoLead) {
            return WEXITSTATUS(*status);
        }
        ::usleep(100'000);
    }
    return 0;
}

}  // namespace pccl::tools
