// Collects the facts that this peer reports for the status of the run: its name, its counters, and the values that its program
// publishes.
//
// publish() is for any thread; everything else belongs to the I/O thread.
#pragma once

#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "base/result.h"
#include "base/time.h"
#include "wire/messages.h"

namespace pccl::peer {

struct MovedBytes {
    std::uint64_t sent = 0, received = 0;
};

class SelfReport {
public:
    /// `name` "": that of the host.
    SelfReport(const std::string &name, const std::string &version);

    /// Any thread. Replaces the value with this name.
    Status publish(const std::string &name, double value);
    /// Any thread. The accelerator whose memory the program uses, and the file of the last trace.
    void set_device(const std::string &device) { set(&wire::PeerReport::device, device.substr(0, wire::kMaxLabel)); }
    void set_trace(const std::string &path) { set(&wire::PeerReport::trace, path); }
    /// An operator has asked this peer to leave, or it has joined again.
    void set_leaving(bool leaving) { set(&wire::PeerReport::leaving, leaving); }
    /// Any thread. As wire::PeerReport::min_peers.
    void set_min_peers(std::uint32_t members) { set(&wire::PeerReport::min_peers, members); }
    /// Any thread. Returns true if the master must get it at once, because the program can end before the next report.
    bool set_training(const TrainingReport &training);
    TrainingReport::Phase training_phase();

    void set_pull(const wire::PullProgress &pull) { changed_ = std::exchange(report_.pull, pull) != pull || changed_; }
    void set_wait(const std::string &what, std::uint32_t waited_s) {
        report_.waits_for = what.substr(0, wire::kMaxText);
        changed_ = std::exchange(report_.waited_s, waited_s) != waited_s || changed_;
    }
    void operation_began(Time now);
    void operation_ended(Time now, Time began, bool succeeded);
    /// Bytes of a call that has ended.
    void moved(std::uint64_t sent, std::uint64_t received);

    /// The report if a second has passed since the last one and something has changed. `moving`: the bytes so far of operations
    /// in flight, which can take minutes.
    std::optional<wire::PeerReport> take(Time now, const MovedBytes &moving = {});
    /// The last one that take() returned, or the first one to come.
    const wire::PeerReport &latest() const { return report_; }
    bool due(Time now) const { return now >= next_; }
    /// A master that has not received it is there now.
    void send_again() { next_ = {}, sent_ = false; }

private:
    template <class T> void set(T wire::PeerReport::*field, const T &value) {
        const std::lock_guard lock(mutex_);
        facts_changed_ = facts_changed_ || facts_.*field != value;
        facts_.*field = value;
    }

    wire::PeerReport report_;
    std::size_t open_ = 0;  ///< operations in flight
    Time busy_since_;       ///< while `open_` > 0; the time before it is in the report
    Time next_;
    MovedBytes moving_;  ///< as in the last take()
    bool changed_ = false, sent_ = false;

    std::mutex mutex_;  ///< for the rest
    std::map<std::string, double> published_;
    wire::PeerReport facts_;  ///< only the fields of set()
    bool facts_changed_ = false;
};

}  // namespace pccl::peer
