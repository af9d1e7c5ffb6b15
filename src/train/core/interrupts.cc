// See train/core/interrupts.h.
#include "train/core/interrupts.h"

#include <chrono>

namespace pccl::train {

void Interrupts::interrupt() {
    raise();
    if (busy_thread_ == std::this_thread::get_id()) {  // called from the wait hook, which runs repeatedly
        if (is_busy_) collectives_.abort();
        return;
    }
    // The abort is repeated, because a call that had not begun at the first abort would still wait.
    while (is_busy_) {
        collectives_.abort();
        std::this_thread::sleep_for(std::chrono::milliseconds(5));
    }
}

Interrupts::Busy::Busy(Interrupts &interrupts, const char *waits_for)
    : interrupts_(interrupts), wait_(interrupts.collectives_.open_wait(waits_for, OpenWaits::Progress::bytes)) {
    interrupts_.busy_thread_ = std::this_thread::get_id();
    interrupts_.is_busy_ = true;
}

}  // namespace pccl::train
