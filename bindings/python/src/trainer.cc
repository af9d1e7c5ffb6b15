#include "trainer.h"

#include <cstdio>
#include <cstdlib>
#include <pccl/extend.h>

#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include "base/resources.h"
#include "outer_copy.h"
#include "program.h"
#include "train/interface/python_calls.h"

namespace pccl_python {

namespace {

/// Parameters can be added anywhere, and dropped only at the end.
bool are_named(const std::vector<pccl::train::Parameter> &parameters, const std::vector<std::string> &names) {
    return parameters.size() == names.size() && parameters.back().name == names.back();
}

/// Replaces the exit status, after Python has run all handlers and closed its files. The first call counts.
void fail_at_exit(int status) {
    static int first_status = 0;
    if (first_status != 0) return;
    first_status = status;
    Py_AtExit([] {
        static_cast<void>(std::fflush(nullptr));
        std::_Exit(first_status);
    });
}

/// As bytes, because a damaged file can have any.
nb::list names_in_checkpoint(const std::string &path) {
    nb::list names;
    for (const std::string &name : pccl::train::names_in_checkpoint(path))
        names.append(nb::bytes(name.data(), name.size()));
    return names;
}

/// `function` must outlive the result.
pccl::train::SnapshotRoom room_of(const nb::object &function) {
    return [&function](const std::string &name, std::size_t bytes, bool is_dense) {
        void *memory = nullptr;
        (void)call_program([&] {
            const nb::object view = function(name, bytes, is_dense);
            if (!view.is_none() && nb::cast<const View &>(view).count() == bytes) memory = nb::cast<const View &>(view).data();
        });
        return memory;
    };
}

pccl::train::Snapshot::Bytes bytes_of(nb::handle item) {
    if (item.is_none()) return {};
    const auto &view = nb::cast<const View &>(item);
    return {static_cast<const std::byte *>(view.data()), view.count()};
}

pcclTrainerStatus_t empty_status() {
    pcclTrainerStatus_t status;
    (void)pcclTrainerStatusInit(&status);
    return status;
}

}  // namespace

Trainer::~Trainer() {
    close();
    if (is_released() && !is_forked()) (void)pcclDestroyTrainer(trainer_);
}

/// Makes a call when no other thread is in one.
template <class F> void Trainer::in_turn(const char *function, Access access, std::optional<double> timeout, F call) {
    const Deadline deadline = deadline_after(timeout);
    const std::thread::id self = std::this_thread::get_id();
    for (;;) {
        access == Access::trains ? check_usable(function) : check_readable(function);
        if (caller_ == std::thread::id() || caller_ == self) break;
        if (deadline && std::chrono::steady_clock::now() >= *deadline) Outcome{pcclTimeout, {}, false, true}.check(function);
        wait_briefly();
    }
    if (caller_ == self && access != Access::reads) {
        raise(pcclInvalidUsage, function,
              "this trainer is in another call, which a signal handler or a hook has interrupted. Call after that one has "
              "returned");
    }
    const std::thread::id before = std::exchange(caller_, self);
    const Outcome outcome = blocking_unchecked(*this, deadline, call);
    caller_ = before;
    outcome.check(function);
}

/// As in_turn(), for a call that the C API does not have.
template <class F> void Trainer::with_library(const char *function, Access access, F call, std::optional<double> timeout) {
    in_turn(function, access, timeout, [&] { return pccl::train::call_trainer(trainer_, call); });
}

/// Runs in a call of the trainer or on a thread of the trainer, without the GIL.
pcclResult_t Trainer::agree_with_island(void *self, std::uint32_t question, std::uint64_t *value) {
    const WithoutWaitHook without_hook;
    const nb::gil_scoped_acquire lock;
    const nb::error_scope aside;  // a signal handler may have raised an exception already
    try {
        const auto answer = nb::cast<std::int64_t>(static_cast<Trainer *>(self)->island_consensus_(question, *value));
        if (answer >= 0) {
            *value = static_cast<std::uint64_t>(answer);
            return pcclSuccess;
        }
        pcclSetLastError("this island has failed: one of its processes was lost. End its processes and start them again");
    } catch (const std::exception &error) {
        pcclSetLastError(error.what());
    }
    return pcclMasterConnectionFailed;
}

/// The communicator knows the progress.
void Trainer::show_progress(bool ended) {
    if (communicator_.is_valid() && !communicator_.is_none()) nb::cast<Communicator &>(communicator_).show_progress(ended);
}

void Trainer::interrupt_calls() { (void)pcclTrainerInterrupt(trainer_); }

void Trainer::release() {
    if (trainer_) (void)pcclTrainerClose(trainer_);
}

void Trainer::released() {
    communicator_.reset();
    island_consensus_.reset();
    prepare_tensors_.reset();
    record_.reset();
    has_further_state_.reset();
    departure_room_.reset();
}

/// A signal handler can save, and so report the directory, in the middle of another call.
void Trainer::set_up(const pccl::train::Setup &setup) {
    const bool needs_open_trainer =
        setup.definition || setup.island || setup.epochs || setup.scales_rate || setup.accumulation || setup.first_step;
    const bool changes_run = setup.driver || setup.run_steps || setup.record;
    const Access access = needs_open_trainer ? Access::trains : changes_run ? Access::changes : Access::reads;
    const char *const function = setup.first_step     ? "pcclTrainerStartAt"
                                 : setup.epochs       ? "pcclTrainerShareEpochs"
                                 : setup.scales_rate  ? "pcclTrainerScaleLearningRate"
                                 : setup.accumulation ? "pcclTrainerDivideAccumulation"
                                 : setup.record       ? "pcclTrainerLoad"
                                 : setup.definition   ? "pcclTrainerDescribe"
                                 : setup.run_steps    ? "pcclTrainerSetTotalSteps"
                                                      : "pcclTrainerJoin";
    with_library(function, access, [&](pccl::train::Trainer &t) { return t.set_up(setup); });
}

void Trainer::report(const pccl::train::StepReport &report) {
    with_library(report.weight ? "pcclTrainerAddWeight" : "pcclTrainerStep", report.stop_cause ? Access::changes : Access::reads,
                 [&](pccl::train::Trainer &t) { return t.report(report); });
}

Fields Trainer::run_facts() {
    pccl::train::RunFacts facts;
    with_library("pcclTrainerGetStatus", Access::reads, [&](const pccl::train::Trainer &t) {
        facts = t.run_facts();
        return pccl::Status{};
    });
    return fields_of(facts);
}

void Trainer::share(const nb::list &tensors) {
    check_usable("pcclTrainerShare");
    std::vector<std::string> names;
    std::vector<pcclTensorInfo_t> infos;
    names.reserve(tensors.size());
    for (const nb::handle item : tensors) {
        const auto triple = nb::cast<nb::tuple>(item);
        names.push_back(nb::cast<std::string>(triple[0]));
        infos.push_back(info_of(names.back(), nb::cast<const View &>(triple[1])));
        infos.back().allow_content_inequality = nb::cast<bool>(triple[2]);
        kept_[names.back()] = triple[1];
    }
    check(pcclTrainerShare(trainer_, infos.data(), infos.size()), "pcclTrainerShare");
}

void Trainer::relocate(const std::string &name, const nb::object &view) {
    const auto &to = nb::cast<const View &>(view);
    with_library("pcclTrainerRelocate", Access::changes, [&](pccl::train::Trainer &t) {
        return t.relocate(name, to.data(), {{to.datatype(), to.count()}});
    });
    kept_[name] = view;
}

void Trainer::set_program(const nb::object &prepare_tensors, const nb::object &record, std::optional<std::uint64_t> stream,
                          const nb::object &has_further_state) {
    pccl::train::ProgramHooks hooks{[this] { (void)call_program([&] { prepare_tensors_(); }); }, {}, stream};
    if (!record.is_none()) hooks.record = [this] { return record_of(record_); };
    if (!has_further_state.is_none()) {
        hooks.has_further_state = [this](const pccl::RunRecord &own) {
            bool answer = false;
            (void)call_program(
                [&] { answer = nb::cast<bool>(has_further_state_(own.lineage, own.rollbacks, own.furthest.outer)); });
            return answer;
        };
    }
    with_library("pcclTrainerJoin", Access::trains, [&](pccl::train::Trainer &t) { return t.set_program(hooks); });
    prepare_tensors_ = prepare_tensors;
    record_ = record;
    has_further_state_ = has_further_state;
}

/// A copy can be repeated. That keeps the trainer usable when a signal handler raises within one.
void Trainer::move_by_ranges(const std::vector<std::string> &names, const nb::object &slot, const nb::object &move) {
    const auto &memory = nb::cast<const View &>(slot);
    with_library("pcclTrainerRelocate", Access::changes,
                 [&](pccl::train::Trainer &t) { return t.move_by_ranges(names, &mover_); });
    kept_["pccl.slot"] = slot;
    move_ = move;
    mover_.slot = {static_cast<std::byte *>(memory.data()), memory.count()};
    mover_.move = [this](const std::vector<pccl::train::SlotRun> &runs, bool to_parameters) {
        const auto copy = [&] {
            nb::list listed;
            for (const pccl::train::SlotRun &run : runs)
                listed.append(nb::make_tuple(run.parameter->name, run.first, run.count, run.offset));
            move_(listed, to_parameters);
        };
        return call_program(copy) ? pccl::Status{} : call_program(copy);
    };
}

nb::list Trainer::take_written() {
    std::vector<pccl::train::Segment> written;
    with_library("pcclTrainerStep", Access::reads, [&](pccl::train::Trainer &t) {
        written = t.take_written();
        return pccl::Status{};
    });
    nb::list ranges;
    for (const pccl::train::Segment &one : written)
        ranges.append(nb::make_tuple(names_.at(one.parameter), one.first, one.count));
    return ranges;
}

bool Trainer::offer_tensors(bool are_filled) {
    bool are_wanted = false;
    with_library("pcclTrainerStep", Access::reads, [&](pccl::train::Trainer &t) {
        are_wanted = t.offer_tensors(are_filled);
        return pccl::Status{};
    });
    return are_wanted;
}

void Trainer::thaw(const std::vector<std::size_t> &places) {
    with_library("pcclTrainerStep", Access::changes, [&](pccl::train::Trainer &t) -> pccl::Status {
        for (const std::size_t place : places)
            PCCL_TRY(t.thaw(place));
        return t.thaw_alone();
    });
}

std::vector<std::string> Trainer::take_thawed() {
    std::vector<pccl::train::Parameter> now;
    with_library("pcclTrainerStep", Access::reads, [&](const pccl::train::Trainer &t) {
        if (!are_named(t.parameters(), names_)) now = t.parameters();
        return pccl::Status{};
    });
    if (now.empty()) return {};
    names_.clear();
    counts_.clear();
    for (const pccl::train::Parameter &parameter : now) {
        names_.push_back(parameter.name);
        counts_.push_back(parameter.count);
        if (auto kept = kept_.extract("frozen " + parameter.name)) kept_[parameter.name] = kept.mapped();
    }
    return names_;
}

nb::tuple Trainer::introduction() {
    pccl::train::Introduction got;
    with_library("pcclTrainerJoin", Access::reads, [&](const pccl::train::Trainer &t) {
        got = t.introduction();
        return pccl::Status{};
    });
    return nb::make_tuple(nb::bytes(got.record.data(), got.record.size()), got.stream);
}

void Trainer::make_equal(const View &values, std::size_t averaged, double patience_s, std::optional<double> timeout) {
    const std::span bytes(static_cast<std::byte *>(values.data()), values.count());
    const std::chrono::milliseconds patience(static_cast<std::int64_t>(1000 * patience_s));
    with_library(
        "pcclTrainerFinish", Access::trains,
        [&](pccl::train::Trainer &t) {
            return t.make_equal({bytes, averaged}, patience);
        },
        timeout);
}

pccl::train::Phase Trainer::phase() const { return pccl::train::life_of(trainer_).reached(); }

nb::tuple Trainer::take_samples(std::uint64_t epoch, std::uint64_t most, std::uint64_t ahead,
                                const std::optional<nb::bytes> &attachment) {
    const std::string bytes = attachment ? std::string(attachment->c_str(), attachment->size()) : "";
    pccl::train::Places taken, upcoming;
    std::uint64_t position = 0, shuffle = 0, accumulation = 0, length = 0;
    double run_epoch = 0.0;
    with_library("pcclTrainerTakeSamples", Access::trains, [&](pccl::train::Trainer &t) -> pccl::Status {
        PCCL_TRY(attachment ? t.sampling().await_samples(epoch, most, bytes, taken)
                            : t.sampling().take_samples(epoch, most, taken));
        const pcclTrainerStatus_t status = t.status();
        position = status.inner_steps;
        run_epoch = status.epoch;
        accumulation = status.accumulation;
        shuffle = t.epochs().shuffle();
        length = t.epochs().longest_length();
        return taken.empty() ? pccl::Status{} : t.sampling().upcoming_samples(epoch, ahead, upcoming);
    });
    const auto listed = [](const pccl::train::Places &places) {
        nb::list ranges;
        for (const auto &[first, count] : places)
            ranges.append(nb::make_tuple(first, count));
        return ranges;
    };
    return nb::make_tuple(listed(taken), listed(upcoming), position, shuffle, accumulation, length, run_epoch);
}

nb::tuple Trainer::take_shards(std::uint64_t count, std::uint64_t key, std::uint64_t wanted) {
    pccl::train::ShardLedger::Loans open;
    bool has_free = false;
    with_library("pcclTrainerTakeShard", Access::trains, [&](pccl::train::Trainer &t) -> pccl::Status {
        PCCL_TRY(t.sampling().take_shards({count, key}, wanted, open));
        has_free = t.epochs()->account().shards().has_free();
        return pccl::Status{};
    });
    nb::list loans;
    for (const pccl::train::ShardLoan &loan : open)
        loans.append(nb::make_tuple(loan.place, loan.position));
    return nb::make_tuple(loans, has_free);
}

void Trainer::await_shards(std::uint64_t count, std::uint64_t key, std::uint64_t wanted, bool returns_samples,
                           const nb::bytes &attachment) {
    const std::string bytes(attachment.c_str(), attachment.size());
    with_library("pcclTrainerTakeShard", Access::trains, [&](pccl::train::Trainer &t) {
        return t.sampling().await_shards({count, key}, wanted, returns_samples, bytes);
    });
}

void Trainer::synchronize(const nb::bytes &attachment, std::optional<double> timeout) {
    const std::string bytes(attachment.c_str(), attachment.size());
    with_library(
        "pcclTrainerEndRound", Access::trains, [&](pccl::train::Trainer &t) { return t.synchronize(bytes); }, timeout);
}

nb::bytes Trainer::take_attachment() {
    std::string bytes;
    with_library("pcclTrainerStep", Access::reads, [&](pccl::train::Trainer &t) {
        bytes = t.take_attachment();
        return pccl::Status{};
    });
    return nb::bytes(bytes.data(), bytes.size());
}

nb::tuple Trainer::queue_on(std::uintptr_t stream, const nb::object &buffer) {
    std::span<std::byte> memory;
    if (!buffer.is_none()) {
        const auto &view = nb::cast<const View &>(buffer);
        memory = {static_cast<std::byte *>(view.data()), view.count()};
        // A sync in flight can still use an earlier buffer, so all are kept.
        kept_["pccl.staging." + std::to_string(reinterpret_cast<std::uintptr_t>(view.data()))] = buffer;
    }
    pccl::train::Queueing answer;
    with_library("pcclTrainerStep", Access::reads, [&](pccl::train::Trainer &t) {
        answer = t.queue_on(reinterpret_cast<void *>(stream), memory);  // NOLINT(performance-no-int-to-ptr): from PyTorch
        return pccl::Status{};
    });
    return nb::make_tuple(answer.queues, answer.staging_bytes);
}

bool Trainer::confirm_end() {
    bool holds = true;
    with_library("pcclTrainerFinish", Access::reads, [&](pccl::train::Trainer &t) {
        holds = t.confirm_end();
        return pccl::Status{};
    });
    return holds;
}

void Trainer::note_other_end() {
    with_library("pcclTrainerGetStatus", Access::reads, [](pccl::train::Trainer &t) {
        t.note_other_end();
        return pccl::Status{};
    });
}

void Trainer::take_final_model(std::uint64_t step) {
    with_library("pcclTrainerLoad", Access::changes, [&](pccl::train::Trainer &t) {
        t.take_final_model(step);
        return pccl::Status{};
    });
}

void Trainer::note_finished() {
    if (closed() || is_forked()) return;
    const nb::gil_scoped_release unlocked;  // it waits for the master's answer
    (void)pccl::train::note_finished(trainer_);
}

void Trainer::join(std::optional<double> timeout) {
    in_turn("pcclTrainerJoin", Access::trains, timeout, [&] { return pcclTrainerJoin(trainer_); });
}

nb::tuple Trainer::to_tuple(const pcclTrainerStatus_t &s) const {
    const bool named = s.non_finite_rounds != 0 && s.non_finite_tensor < names_.size();
    return nb::make_tuple(
        s.events, s.world_size, s.contributors, s.outer_steps, s.inner_steps, s.tx_bytes, s.rx_bytes, s.communicating_s,
        s.blocked_s, s.digest, s.penalty, s.push_weight, s.models_sent, s.models_undelivered, s.models_received, s.models_refused,
        s.non_finite_rounds, s.non_finite_peer, named ? nb::object(nb::str(names_[s.non_finite_tensor].c_str())) : nb::none(),
        s.left_out, s.late, s.rounds_missed, s.lineage, s.outlier_rounds, s.outlier_peer, s.round_steps, s.overlap_steps, s.bits,
        s.cannot_help, s.epoch, s.samples_per_s, s.time_left_s, s.seed, s.lr_factor, s.momentum_exponent, s.accumulation);
}

template <class F> nb::tuple Trainer::reporting(const char *function, std::optional<double> timeout, F call) {
    pcclTrainerStatus_t status = empty_status();
    in_turn(function, Access::trains, timeout, [&] { return call(trainer_, &status); });
    return to_tuple(status);
}

nb::tuple Trainer::step(std::optional<double> timeout, bool ends_round) {
    if (ends_round) return reporting("pcclTrainerEndRound", timeout, pcclTrainerEndRound);
    return reporting("pcclTrainerStep", timeout, pcclTrainerStep);
}

nb::tuple Trainer::finish(std::optional<double> timeout, bool last_round) {
    if (last_round) return reporting("pcclTrainerFinishWithLastRound", timeout, pcclTrainerFinishWithLastRound);
    return reporting("pcclTrainerFinish", timeout, pccl::train::finish_without_last_round);
}

/// Takes no turn, so that a thread can watch a trainer that waits for peers.
nb::tuple Trainer::status() {
    check_readable("pcclTrainerGetStatus");
    pcclTrainerStatus_t status = empty_status();
    blocking_unchecked(*this, {}, [&] { return pcclTrainerGetStatus(trainer_, &status); }).check("pcclTrainerGetStatus");
    return to_tuple(status);
}

bool Trainer::is_due(std::optional<double> timeout) {
    bool due = true;
    in_turn("pcclTrainerIsDue", Access::reads, timeout, [&] { return pcclTrainerIsDue(trainer_, &due); });
    return due;
}

void Trainer::outer_parameters(std::size_t index, const View &out) {
    if (out.datatype() != pcclFloat) throw nb::type_error("invalid argument: out is not float32. Pass a tensor of float32");
    if (index < counts_.size() && out.count() != counts_[index])
        throw nb::value_error(
            "invalid argument: the parameter has another size than when the trainer was made. Make a new trainer");
    with_library("pcclTrainerGetOuterParameters", Access::reads, [&](const pccl::train::Trainer &t) -> pccl::Status {
        if (are_named(t.parameters(), names_)) return t.outer_parameters(index, static_cast<float *>(out.data()));
        return pccl::Error{pcclInvalidUsage,
                           "the trainer's present call adds parameters that were frozen. Call after it has returned"};
    });
}

void Trainer::save(const std::string &path, bool exact) {
    if (exact)
        return in_turn("pcclTrainerSaveExact", Access::changes, {}, [&] { return pcclTrainerSaveExact(trainer_, path.c_str()); });
    in_turn("pcclTrainerSave", Access::reads, {}, [&] { return pcclTrainerSave(trainer_, path.c_str()); });
}

void Trainer::load(const std::string &path) {
    in_turn("pcclTrainerLoad", Access::trains, {}, [&] { return pcclTrainerLoad(trainer_, path.c_str()); });
}

nb::object Trainer::snapshot(const nb::object &room, bool may_leave) {
    std::unique_ptr<OuterCopy> copy;
    with_library("pcclTrainerSaveExact", Access::changes, [&](pccl::train::Trainer &t) {
        pccl::train::SnapshotRest rest;
        const pccl::Status outcome = t.snapshot(room_of(room), may_leave ? &rest : nullptr);
        if (rest) copy = std::make_unique<OuterCopy>(std::move(rest));
        return outcome;
    });
    if (!copy) return nb::none();
    copy->keep(room);
    return nb::cast(copy.release(), nb::rv_policy::take_ownership);
}

void Trainer::set_departure_room(const nb::object &room) {
    departure_room_ = room;
    with_library("pcclTrainerJoin", Access::trains, [&](pccl::train::Trainer &t) {
        t.set_departure_room(room_of(departure_room_));
        return pccl::Status{};
    });
}

void Trainer::load_snapshot(const nb::dict &dense, const nb::dict &opaque, bool is_resharded) {
    const auto drop = [](PyObject *views) {
        const nb::gil_scoped_acquire lock;
        Py_DECREF(views);
    };
    pccl::train::Snapshot from{{}, {}, is_resharded, {dense.values().release().ptr(), drop}};
    for (const auto [name, views] : dense) {
        auto &spans = from.dense[nb::cast<std::string>(name)];
        for (const nb::handle item : views)
            spans.push_back(bytes_of(item));
    }
    for (const auto [name, item] : opaque)
        from.opaque[nb::cast<std::string>(name)] = bytes_of(item);
    with_library("pcclTrainerLoad", Access::trains, [&](pccl::train::Trainer &t) { return t.load(from); });
}

/// Calls `function`, and adds its exception to `raised`. In a Python function, a pending signal would raise before the `try`.
static nb::object call_and_record(nb::list raised, const nb::object &function, const nb::args &arguments) {
    if (PyObject *const result = PyObject_CallObject(function.ptr(), arguments.ptr())) return nb::steal(result);
    PyObject *type = nullptr, *value = nullptr, *trace = nullptr;
    PyErr_Fetch(&type, &value, &trace);
    PyErr_NormalizeException(&type, &value, &trace);
    if (trace) PyException_SetTraceback(value, trace);
    raised.append(nb::handle(value));
    PyErr_Restore(type, value, trace);
    throw nb::python_error();
}

void bind_trainer(nb::module_ &module) {
    bind_trainer_structs(module);
    bind_trainer_defaults(module);
    nb::class_<Trainer>(module, "Trainer")
        .def(nb::init<const nb::object &, int, const nb::list &, const nb::dict &>(), nb::arg("communicator").none(),
             nb::arg("method"), nb::arg("parameters"), nb::arg("settings"))
        .def("set_up", &Trainer::set_up)
        .def("report", &Trainer::report)
        .def("run_facts", &Trainer::run_facts)
        .def("share", &Trainer::share)
        .def("relocate", &Trainer::relocate)
        .def("set_program", &Trainer::set_program, nb::arg("prepare_tensors"), nb::arg("record").none(), nb::arg("stream").none(),
             nb::arg("has_further_state").none())
        .def("introduction", &Trainer::introduction)
        .def("make_equal", &Trainer::make_equal, nb::arg("values"), nb::arg("averaged"), nb::arg("patience_s"),
             nb::arg("timeout").none())
        .def("move_by_ranges", &Trainer::move_by_ranges)
        .def("take_written", &Trainer::take_written)
        .def("offer_tensors", &Trainer::offer_tensors)
        .def("thaw", &Trainer::thaw)
        .def("take_thawed", &Trainer::take_thawed)
        .def("phase", &Trainer::phase)
        .def("join", &Trainer::join, nb::arg("timeout").none())
        .def("step", &Trainer::step, nb::arg("timeout").none(), nb::arg("ends_round") = false)
        .def("finish", &Trainer::finish, nb::arg("timeout").none(), nb::arg("last_round") = false)
        .def("synchronize", &Trainer::synchronize, nb::arg("attachment"), nb::arg("timeout").none())
        .def("take_samples", &Trainer::take_samples, nb::arg("epoch"), nb::arg("most"), nb::arg("ahead"),
             nb::arg("attachment") = nb::none())
        .def("take_shards", &Trainer::take_shards, nb::arg("count"), nb::arg("key"), nb::arg("wanted"))
        .def("await_shards", &Trainer::await_shards, nb::arg("count"), nb::arg("key"), nb::arg("wanted"),
             nb::arg("returns_samples"), nb::arg("attachment"))
        .def("take_attachment", &Trainer::take_attachment)
        .def("queue_on", &Trainer::queue_on, nb::arg("stream"), nb::arg("buffer").none())
        .def("take_final_model", &Trainer::take_final_model)
        .def("confirm_end", &Trainer::confirm_end)
        .def("note_other_end", &Trainer::note_other_end)
        .def("note_finished", &Trainer::note_finished)
        .def("status", &Trainer::status)
        .def("is_due", &Trainer::is_due, nb::arg("timeout") = nb::none())
        .def("outer_parameters", &Trainer::outer_parameters)
        .def("save", &Trainer::save, nb::arg("path"), nb::arg("exact") = false)
        .def("load", &Trainer::load)
        .def("snapshot", &Trainer::snapshot, nb::arg("room"), nb::arg("may_leave") = false)
        .def("set_departure_room", &Trainer::set_departure_room)
        .def("load_snapshot", &Trainer::load_snapshot)
        .def("close", &Trainer::close)
        .def("explain_closing", &Trainer::explain_closing)
        .def_prop_ro("closed", &Trainer::closed);
    nb::class_<OuterCopy>(module, "OuterCopy").def("wait", &OuterCopy::wait, nb::call_guard<nb::gil_scoped_release>());
    module.def("model_step_of", [](const nb::bytes &counters) {
        return pccl::train::model_step_of(std::as_bytes(std::span(counters.c_str(), counters.size())));
    });
    module.def("available_memory", [] { return pccl::available_memory(); });
    module.def("fail_at_exit", &fail_at_exit);
    module.def("names_in_checkpoint", &names_in_checkpoint, nb::arg("path"));
    module.def("call_and_record", &call_and_record);
    nb::dict events;
    events["outer_step"] = PCCL_TRAINER_OUTER_STEP;
    events["world_grew"] = PCCL_TRAINER_WORLD_GREW;
    events["world_shrank"] = PCCL_TRAINER_WORLD_SHRANK;
    events["state_received"] = PCCL_TRAINER_STATE_RECEIVED;
    events["rejoined"] = PCCL_TRAINER_REJOINED;
    events["diverged"] = PCCL_TRAINER_DIVERGED;
    events["non_finite"] = PCCL_TRAINER_NON_FINITE;
    events["left"] = PCCL_TRAINER_LEFT;
    events["missed_round"] = PCCL_TRAINER_MISSED_ROUND;
    events["outlier"] = PCCL_TRAINER_OUTLIER;
    events["run_model"] = PCCL_TRAINER_RUN_MODEL;
    events["save_requested"] = PCCL_TRAINER_SAVE_REQUESTED;
    events["run_finished"] = PCCL_TRAINER_RUN_FINISHED;
    module.attr("trainer_events") = events;
}

}  // namespace pccl_python
