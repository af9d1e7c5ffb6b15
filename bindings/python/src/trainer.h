// pcclTrainer_t for Python: training methods over parameters in host memory, which it keeps alive.
//
// A closed trainer has no communicator, and keeps its state until its last reference is dropped. Threads take turns in its calls.
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <unordered_map>
#include <vector>

#include <pccl/train.h>

#include "communicator.h"
#include "runtime.h"
#include "train/core/life.h"
#include "train/state/parameter_access.h"
#include "trainer_structs.h"
#include "view.h"

namespace pccl_python {

class Trainer final : public Resource {
public:
    /// `parameters`: (name, View). `settings`: fields of pcclTrainerConfig_t by name; numbers, strings, and for "reduce" a
    /// ReduceSpec. "frozen" lists (place, name, shared name, View, line, trained line, is expected), as in FrozenParameter.
    Trainer(const nb::object &communicator, int method, const nb::list &parameters, const nb::dict &settings);
    ~Trainer() override;

    void set_up(const pccl::train::Setup &setup);
    void report(const pccl::train::StepReport &report);
    /// Returns the fields of pccl::train::RunFacts by name.
    Fields run_facts();

    /// `tensors`: (name, View, allow_content_inequality).
    void share(const nb::list &tensors);
    /// The tensor of this name has the memory and the type of this View from now on. Its previous View is dropped.
    void relocate(const std::string &name, const nb::object &view);
    /// The functions of pccl::train::ProgramHooks, which must not raise. `record` can be None.
    void set_program(const nb::object &prepare_tensors, const nb::object &record, std::optional<std::uint64_t> stream,
                     const nb::object &has_further_state);
    void move_by_ranges(const std::vector<std::string> &names, const nb::object &slot, const nb::object &move);
    nb::list take_written();
    bool offer_tensors(bool are_filled);
    void thaw(const std::vector<std::size_t> &places);
    /// The names of the trained parameters if those have changed since the last call; otherwise none.
    std::vector<std::string> take_thawed();
    /// (the places that it has taken, the `ahead` places that will probably follow, the run's position). Places are lists of
    /// (first, count).
    /// With an `attachment`, it waits for them.
    nb::tuple take_samples(std::uint64_t epoch, std::uint64_t most, std::uint64_t ahead,
                           const std::optional<nb::bytes> &attachment);
    /// Returns the place and the position of each open shard, and whether the pass has a free one.
    nb::tuple take_shards(std::uint64_t count, std::uint64_t key, std::uint64_t wanted);
    void await_shards(std::uint64_t count, std::uint64_t key, std::uint64_t wanted, bool returns_samples,
                      const nb::bytes &attachment);
    void synchronize(const nb::bytes &attachment, std::optional<double> timeout);
    nb::bytes take_attachment();
    /// Returns the fields of pccl::train::Queueing. `buffer` is a View of bytes, or None for no buffer.
    nb::tuple queue_on(std::uintptr_t stream, const nb::object &buffer);
    void take_final_model(std::uint64_t step);
    bool confirm_end();
    void note_other_end();
    /// (record, stream)
    nb::tuple introduction();
    void make_equal(const View &values, std::size_t averaged, double patience_s, std::optional<double> timeout);
    /// Returns the phase that the trainer has, or had when it was closed.
    pccl::train::Phase phase() const;
    void join(std::optional<double> timeout);
    /// (events, world_size, contributors, outer_steps, inner_steps, tx_bytes, rx_bytes, communicating_s, blocked_s, digest,
    /// penalty, push_weight, models_sent, models_undelivered, models_received, models_refused, non_finite_rounds,
    /// non_finite_peer, name of the tensor or None, left_out, late, rounds_missed, lineage, outlier_rounds, outlier_peer).
    nb::tuple step(std::optional<double> timeout, bool ends_round);
    nb::tuple finish(std::optional<double> timeout, bool last_round);
    void note_finished();
    nb::tuple status();
    bool is_due(std::optional<double> timeout);
    void outer_parameters(std::size_t index, const View &out);
    void save(const std::string &path, bool exact);
    void load(const std::string &path);
    /// `room` is as pccl::train::SnapshotRoom. It returns a View of bytes, which the caller keeps alive, or None.
    /// With `may_leave`, it returns the OuterCopy that continues in the background, or None if the snapshot is complete.
    nb::object snapshot(const nb::object &room, bool may_leave);
    void set_departure_room(const nb::object &room);
    /// The dictionaries have Views of bytes.
    void load_snapshot(const nb::dict &dense, const nb::dict &opaque, bool is_resharded);

private:
    enum class Access {
        trains,   ///< needs an open trainer
        changes,  ///< not during another call of this thread
        reads     ///< even from a signal handler
    };

    const char *kind() const override { return "trainer"; }
    nb::object self() override { return nb::find(*this); }
    void interrupt_calls() override;
    void show_progress(bool ended) override;
    void release() override;
    void released() override;

    static pcclResult_t agree_with_island(void *self, std::uint32_t question, std::uint64_t *value);
    nb::tuple to_tuple(const pcclTrainerStatus_t &status) const;
    template <class F> void in_turn(const char *function, Access access, std::optional<double> timeout, F call);
    template <class F> void with_library(const char *function, Access access, F call, std::optional<double> timeout = {});
    template <class F> nb::tuple reporting(const char *function, std::optional<double> timeout, F call);

    pcclTrainer_t *trainer_ = nullptr;
    std::thread::id caller_;           ///< the thread that is in a call
    std::vector<std::size_t> counts_;  ///< elements of the parameters
    nb::object move_;                  ///< a closed trainer can still read the parameters
    pccl::train::RangeMover mover_;
    std::vector<std::string> names_;  ///< of the parameters
    nb::object communicator_;         ///< until the trainer is closed
    nb::object island_consensus_;     ///< int agree(question, value); a result below 0 ends the island
    nb::object prepare_tensors_, record_, has_further_state_, departure_room_;
    std::unordered_map<std::string, nb::object> kept_;  ///< the Views that the trainer works on, by name
};

/// The result refers to `name`.
pcclTensorInfo_t info_of(const std::string &name, const View &view);

void bind_trainer(nb::module_ &module);
void bind_trainer_defaults(nb::module_ &module);

}  // namespace pccl_python
