// Treats SIGTERM as a request to leave the run when the process runs under pccl-run. That is needed because systemd and Slurm
// send the signal to all processes of a job at once.
//
// A SIGTERM from the process itself or from its parent still ends the process, and so does one that is sent to a forked child,
// because programs end their helper processes that way. The exception is a signal from the parent while pccl-run is asking the
// peer to leave: the parent has then only forwarded the job's signal. If the program has its own handler or ignores SIGTERM, that
// setting is kept.
#pragma once

#include <cstdint>
#include <string>

namespace pccl::peer {

/// Installs the SIGTERM handler that turns the signal into a request to leave the run. `leave_file` is the file with which
/// pccl-run asks for that. Repeated calls do nothing. Any thread may call it.
void watch_leave_signal(const std::string &leave_file);
/// Records a request to leave the run. Call it when a handler other than that of watch_leave_signal() has received SIGTERM.
void note_leave_signal();
/// Returns true if this peer should leave the run: SIGTERM has arrived, `leave_file` exists, or pccl-run was killed. A live
/// pccl-run holds a lock on the file `leave_file` + ".lock", so a free lock shows that it was killed.
bool is_asked_to_leave(const std::string &leave_file);

/// Tells pccl-run, in a file beside `leave_file`, that this machine cannot rejoin until an operator lets in the peer with the id
/// `peer`. Does nothing if `leave_file` is empty.
void note_kept_out(const std::string &leave_file, std::uint64_t peer);

}  // namespace pccl::peer
