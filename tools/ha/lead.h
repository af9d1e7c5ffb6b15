// One of several masters leads the run; the others wait on their machines. A store that they share (store.h) decides which one,
// and keeps the run's journal and keys, encrypted, so that the next leader continues the run.
//
// The leader owns a key with a lease of kLease. It writes the journal in a transaction that requires this key, before any peer
// receives the change (pcclMasterConfig_t::journal_changed). A leader whose lease may have expired ends its process at once: also
// after a pause. Peers then report to the next leader all that they received from the last one, exactly as after a crash of the
// master. A leader whose write is refused ends as well, and logs the store's words.
//
// Peers that know several masters hang up on a silent one, and only a master that has just started takes them back. A leader that
// was silent for that long therefore ends too, before it can store their loss.
#pragma once

#include <atomic>
#include <chrono>
#include <filesystem>
#include <functional>
#include <map>
#include <string>
#include <thread>
#include <vector>

#include "ha/lead_mark.h"
#include "ha/sealed.h"
#include "ha/space_watch.h"
#include "ha/store.h"
#include "ha/stored_journal.h"

namespace pccl::tools {

inline constexpr int kExitNoLead = 75;  ///< the process no longer leads, and must start again to wait for the lead

class Lead {
public:
    static constexpr std::chrono::milliseconds kLease{3000};

    /// `keys`: as read_shared_keys() returns them. `longest_silence`: that peers accept.
    Lead(const StoreMaker &store, std::vector<SharedKey> keys, const std::string &journal,
         std::chrono::milliseconds longest_silence = kLease);
    ~Lead();

    /// Blocks until this process leads the run, and then writes the stored journal and keys to this machine. False: `stopped`
    /// returned true. Throws std::runtime_error as soon as it finds that it could not continue the run, even while another master
    /// leads.
    bool take(const std::function<bool()> &stopped);
    /// Stores the journal. Returns when it is stored; ends the process if it no longer leads. On the master's thread.
    void store_journal(const void *content, std::size_t size);
    /// Stores the keys of the run now, and from then on when they change.
    void store_keys();

private:
    std::optional<std::string> get(const std::string &name);
    std::string open(const std::string &name, const std::string &sealed) const;
    bool prove(const std::string &leader);
    bool try_to_lead();
    void restore();
    void insist(const std::function<bool()> &write) const;
    std::int64_t compact(std::int64_t revision);
    void put(Store &store, const std::string &name, const std::string &content);
    void put_changed_keys(Store &store);
    void keep();
    void watch();
    void end_if_silent_since(std::chrono::steady_clock::time_point since, const char *why) const;
    bool expired() const { return std::chrono::steady_clock::now() >= valid_until_.load(); }

    const std::unique_ptr<Store> store_;   ///< of the thread that calls take(), then of the master's thread
    const std::unique_ptr<Store> keeper_;  ///< of keep()
    const std::vector<SharedKey> keys_;
    const std::string journal_;
    const std::chrono::milliseconds longest_silence_;
    LeadMark mark_;
    StoredJournal stored_journal_;
    SpaceWatch space_;
    std::string not_compacted_;  ///< the last reason for it in the log
    std::int64_t lease_ = 0, revision_ = 0;
    std::atomic<std::chrono::steady_clock::time_point> valid_until_{}, watched_at_{};
    std::atomic<bool> ends_ = false, has_keys_ = false;
    struct KeyFile {
        std::optional<std::string> content;            ///< as it is stored
        std::filesystem::file_time_type read_at = {};  ///< its time when it was last compared
    };
    std::map<std::string, KeyFile> stored_;
    std::thread keep_, watch_;
};

/// Runs this program again as the process that waits or leads, until it ends for another reason than a lost lead. Returns its
/// exit status. After SIGTERM or SIGINT it ends within 5 s, whatever that process waits for.
int supervise(std::vector<std::string> command);
/// True in that process.
bool is_supervised();

}  // namespace pccl::tools
