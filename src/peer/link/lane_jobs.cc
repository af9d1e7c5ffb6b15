// How a lane has a worker read and write its bulk frames (workers.h).
//
// A job moves one frame, or as much of it as the socket permits. A reading job owns the fields of the frame that is being
// received, a writing job those of the frames that are being sent, and either owns the stream. So while one is out, the other
// direction goes to the same worker, whatever its frames are. Headers are judged, and sockets awaited, by the loop.
#include <algorithm>

#include "peer/link/lane.h"

namespace pccl::peer {

void Lane::use_workers(Workers &workers, WorkerChoice &choice) {
    if (memory_ || choice.workers() == 0) return;
    workers_ = &workers;
    choice_ = &choice;
}

void Lane::give(Workers::JobPtr &slot, void (Lane::*work)(), void (Lane::*then)()) {
    PCCL_ASSERT(!slot);
    if (worker_ == Workers::kNone) worker_ = choice_->next();
    const auto job = std::make_shared<Workers::Job>();
    job->work = [this, work] { (this->*work)(); };
    job->then = [self = shared_from_this(), &slot, then] {
        const Duration took = std::exchange(slot, nullptr)->took;
        if (self->closed_) return;
        self->choice_->note(took);
        (*self.*then)();
    };
    workers_->give(worker_, job);
    slot = job;
}

void Lane::await_jobs() {
    for (const Workers::JobPtr &job : {read_job_, write_job_}) {
        if (job) workers_->await(*job);
    }
}

/// Reads the rest of the payload and the next header, and decompresses the payload.
void Lane::read_frame() {
    const auto lacks_payload = [this] { return in_payload_ && received_ < header_.bytes; };
    do {
        read_result_ = read_once().result;
    } while (read_result_.done() && (lacks_payload() || staged_end_ < wire::kFrameHeaderBytes));
    if (in_payload_ && !lacks_payload() && packed_ && intake_.action == Intake::Action::take) unpack_payload();
}

void Lane::frame_read() {
    const bool detached = read_result_.error == EFAULT && intake_.action != Intake::Action::take;
    if (consume_staging() && (detached || continues_reading(read_result_))) read_some();
}

/// Writes all frames that were taken.
void Lane::write_frames() {
    std::size_t bytes = 0;
    for (OutFrame &frame : sending_) {
        if (frame.make) seal(frame);
        bytes += wire::kFrameHeaderBytes + frame.header.bytes;
    }
    write_result_ = stream_.flush();
    while (write_result_.done() && sent_ < bytes)
        write_result_ = write_once();
    if (write_result_.done()) write_result_ = stream_.flush();
}

void Lane::frames_written() {
    retire_sent();
    const bool detached = write_result_.error == EFAULT && std::exchange(detached_, false);
    if (detached || continues_writing(write_result_)) kick();
}

}  // namespace pccl::peer
