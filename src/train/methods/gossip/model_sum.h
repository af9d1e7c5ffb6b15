// The weighted sum of the models that a peer of gossip has received since its last mix.
//
// A sum in double precision takes the memory of two models. So the first two stay in their messages, and the elements of the sum
// are computed when they are needed. Guarantee: the bits of adding each model at its arrival. One thread.
#pragma once

#include <algorithm>
#include <memory>
#include <vector>

#include "train/methods/gossip/variance.h"

namespace pccl::train {

/// A weighted sum of models in double precision, which uses its buffer only from the third model on.
class ModelSum {
public:
    /// Sets the buffer for the sum, which must hold `size` elements. It is written only if more than two models are added.
    void use(double *buffer, std::size_t size) {
        buffer_ = buffer;
        size_ = size;
    }

    void add(std::shared_ptr<const float> model, double weight) {
        held_.push_back({std::move(model), weight});
        if (held_.size() <= kMostHeld && !in_buffer_) return;
        for (std::size_t i = 0; i < size_; i += kComputedBlock)
            compute(i, std::min(kComputedBlock, size_ - i), buffer_ + i);
        take_buffer();
    }

    /// Declares that the buffer holds the whole sum, and releases the models that were kept.
    void take_buffer() {
        held_.clear();
        in_buffer_ = true;
    }

    void clear() {
        held_.clear();
        in_buffer_ = false;
    }

    /// Writes `count` elements of the sum, from `first` on, to `out`.
    void compute(std::size_t first, std::size_t count, double *out) const {
        if (!in_buffer_)
            std::fill_n(out, count, 0.0);
        else if (out != buffer_ + first)
            std::copy_n(buffer_ + first, count, out);
        for (const Held &held : held_)
            train::add(out, held.model.get() + first, held.weight, count);
    }

private:
    static constexpr std::size_t kMostHeld = 2;
    struct Held {
        std::shared_ptr<const float> model;
        double weight;
    };

    double *buffer_ = nullptr;
    std::size_t size_ = 0;
    bool in_buffer_ = false;
    std::vector<Held> held_;
};

}  // namespace pccl::train
