// --host: a master on this machine. A *keeper* process runs it, and ends it when neither a launcher nor a peer needs it.
// So the master survives the launcher, and the next launcher finds it.
#pragma once

#include <string>
#include <vector>

#include <sys/types.h>

#include "base/fd.h"

namespace pccl::tools {

class Host {
public:
    /// `address` is [HOST][:PORT], or a port. It forks, so call it before any thread starts. Sets PCCL_MASTER. Throws
    /// std::runtime_error.
    explicit Host(const std::string &address);

    /// Prints the command for the other machines, with the join string between these words.
    void announce(const std::vector<std::string> &options, const std::vector<std::string> &command) const;
    void release() { in_use_ = Fd(); }
    bool serves() const;
    /// -1: an earlier launcher has started it.
    pid_t keeper() const { return keeper_; }

private:
    void keep(const std::vector<std::string> &command, const Fd &announcement) const;

    std::string stem_;  ///< of the files: the launcher locks STEM.lock, and the keeper STEM.out, which has the master's output
    std::string output_;
    Fd in_use_;
    pid_t keeper_ = -1;
    /// Whether the user has asked for a master that only this computer and its tunnels reach.
    bool is_loopback_by_choice_ = false;
};

}  // namespace pccl::tools
