// Options of pccl-churn.
#pragma once

#include <cstdint>
#include <string>

namespace pccl::churn {

struct Options {
    double minutes = 1;
    int peers = 5;
    std::uint64_t seed = 0;
    bool master_process = false;
    bool endurance = false;  ///< restart the master, spare one trainer, and watch what both use
    std::uint32_t heartbeat_timeout_ms = 1500;
    int hang_s = 20;
    int abort_every_ms = 0;  ///< the mean time between two aborts at each trainer; 0: none

    std::string trainer_master;          ///< set in a trainer's process: the master's address
    std::uint32_t master_limit_ms = 0;   ///< limit of a trainer's wait for a lost master; 0: the default
    int slot = -1;                       ///< number of a trainer
    std::uint32_t rest_ms = 0;           ///< a trainer computes this long for each step
    std::string checkpoint, load;        ///< with the first, the trainer is that of lineage_trainer.h
    std::size_t parameters = 1'100'000;  ///< of that trainer
    bool diloco = false;                 ///< the trainer is that of diloco_trainer.h
    bool auto_diloco = false;            ///< the trainer is that of auto_trainer.h
    bool tcp_links = false;              ///< the trainer uses no shared memory
    bool serve_master = false;           ///< this process is the separate master
    std::string journal;                 ///< the journal of that master
    std::uint16_t port = 0;              ///< the port of that master
};

}  // namespace pccl::churn
