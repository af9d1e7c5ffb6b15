// See train/run/question.h.
#include "train/run/question.h"

#include <chrono>
#include <utility>

namespace pccl::train {
namespace {

constexpr auto kAnswerTimeout = std::chrono::seconds(1);

}  // namespace

Question::Question(std::unique_ptr<Worker> worker, Ask ask, std::function<void()> abort)
    : ask_(std::move(ask)), abort_(std::move(abort)), worker_(std::move(worker)) {}

void Question::begin() {
    if (asked()) return;
    worker_->begin([this] {
        answer_ = false;
        outcome_ = ask_(answer_);
    });
}

Status Question::answer(bool &out) {
    worker_->wait();
    out = answer_;
    return std::move(outcome_);
}

void Question::drop() { worker_->drop(abort_, kAnswerTimeout); }

}  // namespace pccl::train
