// The model that a trainer trains: the program's parameters, their layout in the flat outer state, that state, and the arithmetic
// between them.
//
// The addresses of parameters(), layout(), its fragments, place() and state() never change. One thread at a time uses it.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "train/compute/arithmetic.h"
#include "train/core/participation.h"
#include "train/run/collectives.h"
#include "train/settings/owned_config.h"
#include "train/state/frozen.h"
#include "train/state/layout.h"
#include "train/state/outer_state.h"

namespace pccl::train {

class Model {
public:
    /// The references must outlive this object.
    Model(const OwnedConfig &config, const Collectives &collectives, const Participation &participation,
          std::vector<Parameter> parameters)
        : config_(config.values()), state_file_(config.state_file()), collectives_(collectives), participation_(participation),
          parameters_(std::move(parameters)) {}
    /// Allocates the outer state, and fills it from the parameters. `frozen` is the number of parameters that can thaw later.
    Status open(std::size_t frozen);

    const std::vector<Parameter> &parameters() const { return parameters_; }
    const Layout &layout() const { return layout_; }
    /// Returns the index of one of the layout's fragments.
    std::size_t index_of(const Fragment &fragment) const {
        return static_cast<std::size_t>(&fragment - layout_.fragments.data());
    }
    /// Returns the segments of all fragments, sorted by parameter.
    const std::vector<Segment> &segments() const { return segments_; }
    /// Returns whether the outer state is in host memory, or on which device.
    const device::Place &place() const { return place_; }
    OuterState &state() { return state_; }
    const OuterState &state() const { return state_; }
    /// Returns the arithmetic of the thread that calls the trainer. It exists after open().
    Arithmetic &arithmetic() const { return *arithmetic_; }

    /// Returns the inner step that this peer offers with its state.
    std::uint64_t inner_progress() const { return agreed_step_.value_or(state_.counters.inner_steps); }
    /// Returns the step that all members offer while they regroup at different inner steps. It is empty at other times.
    std::optional<std::uint64_t> agreed_step() const { return agreed_step_; }
    void set_agreed_step(std::optional<std::uint64_t> step) { agreed_step_ = step; }

    /// Copies the program's parameters to the outer parameters.
    void take_parameters();
    /// Writes a fragment of the outer parameters, or of `from`, to the program's parameters. They are left alone in a round
    /// without the program.
    void publish(const Fragment &fragment, const float *from = nullptr);
    void publish_all();
    /// Records that a method has written the program's parameters of this fragment without publish().
    void note_written(const Fragment &fragment) { written_.insert(fragment.first); }
    /// Returns the elements that were written since the last call, except in a thaw.
    std::vector<Segment> take_written();

    /// Returns the parameter with this name, or NULL.
    Parameter *find(const std::string &name);
    /// Fails unless the arithmetic can reach the parameter at its address.
    Status check_place(const Parameter &parameter) const;
    /// Gives `mover` the values of exactly these parameters from now on.
    Status move_by_ranges(const std::vector<std::string> &names, const RangeMover *mover);

    /// Replaces the parameters, and moves the counters and the outer parameters to a new state. `former` is as for
    /// Growth::between(). `catalogue` is the number of trained and frozen parameters. `before` gets the old state. Changes
    /// nothing if it fails.
    Status grow(std::vector<Parameter> parameters, std::span<const std::size_t> former, std::size_t catalogue, OuterState &before,
                Growth &growth);
    /// Copies the earlier elements of a flat buffer after grow(), unless `from` is NULL.
    void carry_over(const Growth &growth, const float *from, float *to);

    /// Returns the text that names an element of a fragment, for logs.
    std::string words_of(const Fragment &fragment, std::size_t element) const;
    /// Returns the text that names the first tensor of the outer state that is not finite, or "" if all are finite.
    std::string not_finite_in_state() const;

private:
    Status allocate(const std::vector<Parameter> &parameters, std::size_t catalogue, Layout &layout, OuterState &state) const;
    void touch_ahead();
    void index_parameters();

    const pcclTrainerConfig_t &config_;
    const std::string &state_file_;
    const Collectives &collectives_;
    const Participation &participation_;
    std::vector<Parameter> parameters_;
    /// The index of each parameter, by its name.
    std::unordered_map<std::string, std::size_t> parameter_names_;
    Layout layout_;
    std::vector<Segment> segments_;
    device::Place place_;
    OuterState state_;
    std::unique_ptr<Arithmetic> arithmetic_;
    std::optional<std::uint64_t> agreed_step_;
    /// The first elements of the fragments that take_written() will return.
    std::set<std::size_t> written_;
};

}  // namespace pccl::train
