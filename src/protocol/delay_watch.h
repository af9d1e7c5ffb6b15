// Watches for members that delay others (diagnosis.h, status/waits.h). It logs them, sends a Notice to the members that wait,
// and explains their wait to newcomers.
//
// It only reads the snapshot of the run, and never removes a peer. Pure. The master's thread runs it.
#pragma once

#include <map>
#include <set>
#include <vector>

#include "protocol/diagnosis.h"
#include "protocol/outbox.h"
#include "protocol/status/waits.h"

namespace pccl::protocol {

class DelayWatch {
public:
    DelayWatch(const MasterOptions &options, Outbox &outbox) : options_(options), outbox_(outbox) {}

    void on_progress(Time now, PeerId from, const wire::ProgressReport &report) { diagnosis_.report(now, from, report); }
    void forget(PeerId id);
    const Diagnosis &diagnosis() const { return diagnosis_; }

    /// The caller must call it once per heartbeat, and it costs little while no member waits. It returns the stragglers that the
    /// options say to remove.
    std::vector<Finding> inspect(const RunSnapshot &run);

private:
    void announce(const RunSnapshot &run, const std::vector<Finding> &findings);
    void explain_to_newcomers(const RunSnapshot &run);

    const MasterOptions &options_;
    Outbox &outbox_;
    Diagnosis diagnosis_;
    Alarms alarms_;
    std::map<PeerId, std::set<Awaited::Cause>> explained_;  ///< Each newcomer has had a Notice for these causes.
};

}  // namespace pccl::protocol
