// See trainer_structs.h.
#include "trainer_structs.h"

#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/vector.h>

#include "train/core/life.h"

namespace pccl_python {

namespace nb = nanobind;
namespace train = pccl::train;

namespace {

using train::Field;

/// Binds a struct whose constructor takes each field as a keyword, with the struct's default.
template <class Struct, class... Values>
nb::class_<Struct> bind_struct(nb::module_ &module, const char *name, Field<Struct, Values>... fields) {
    const auto construct = [fields...](Struct *self, Values... values) {
        new (self) Struct();
        ((self->*fields.member = std::move(values)), ...);
    };
    const Struct defaults;
    nb::class_<Struct> bound(module, name);
    bound.def("__init__", construct, nb::kw_only(), (nb::arg(fields.name) = defaults.*fields.member)...);
    (bound.def_ro(fields.name, fields.member), ...);
    return bound;
}

/// Binds Setup or StepReport. `without` lets a caller forward all fields but a few, without naming the others.
template <class Facts> void bind_facts(nb::module_ &module, const char *name) {
    const auto without = [](Facts facts, const nb::args &names) {
        const auto clear = [&](auto field) {
            if (PySequence_Contains(names.ptr(), nb::str(field.name).ptr()) == 1) (facts.*field.member).reset();
        };
        std::apply([&](auto... fields) { (clear(fields), ...); }, Facts::fields());
        return facts;
    };
    std::apply([&](auto... fields) { return bind_struct(module, name, fields...); }, Facts::fields())
        .def("update", &train::update<Facts>)
        .def("without", without);
}

void bind_enumerations(nb::module_ &module) {
    nb::enum_<train::Phase>(module, "Phase", nb::is_arithmetic())
        .value("MADE", train::Phase::made)
        .value("TRAINING", train::Phase::training)
        .value("FAILED", train::Phase::failed)
        .value("FINISHED", train::Phase::finished)
        .value("DEPARTING", train::Phase::departing)
        .value("DEPARTED", train::Phase::departed);
    nb::enum_<pccl::RunState>(module, "RunState", nb::is_arithmetic())
        .value("UNKNOWN", pccl::RunState::unknown)
        .value("RUNNING", pccl::RunState::running)
        .value("PAUSED", pccl::RunState::paused)
        .value("FINISHED", pccl::RunState::finished);
    nb::enum_<train::Driver>(module, "Driver", nb::is_arithmetic())
        .value("PROGRAM", train::Driver::program)
        .value("PARTICIPANT", train::Driver::participant)
        .value("DIRECTORY", train::Driver::directory);
    nb::enum_<train::StopCause>(module, "StopCause", nb::is_arithmetic())
        .value("EARLY_STOP", train::StopCause::early_stop)
        .value("SIGNAL", train::StopCause::signal)
        .value("HALT", train::StopCause::halt);
    nb::enum_<train::WeightUnit>(module, "WeightUnit", nb::is_arithmetic())
        .value("OF_PROGRAM", train::WeightUnit::of_program)
        .value("SAMPLES", train::WeightUnit::samples)
        .value("BATCHES", train::WeightUnit::batches);
}

template <class Value> nb::object to_python(const Value &value) { return nb::cast(value); }

nb::dict to_python(const pccl::RunRecord &record) {
    nb::dict fields;
    fields["lineage"] = record.lineage;
    fields["name"] = record.name;
    fields["length"] = record.length;
    fields["outer_step"] = record.furthest.outer;
    fields["step"] = record.furthest.inner;
    fields["state"] = record.state;
    fields["rollbacks"] = record.rollbacks;
    return fields;
}

nb::dict to_python(const train::Outcome &outcome) {
    using enum train::Outcome::Model;
    nb::dict fields;
    fields["model"] = outcome.model == final ? "final" : outcome.model == behind ? "behind" : "open";
    fields["owes_save"] = outcome.owes_save;
    return fields;
}

}  // namespace

Fields fields_of(const train::RunFacts &facts) {
    Fields named;
    std::apply([&](auto... fields) { ((named[fields.name] = to_python(facts.*fields.member)), ...); }, train::RunFacts::fields());
    return named;
}

void bind_trainer_structs(nb::module_ &module) {
    using pccl::RunRecord;
    using pccl::wire::Seat;
    using train::DirectoryFacts;
    using train::Epochs;
    using train::OptionalParameters;
    using train::StepTraits;
    bind_enumerations(module);
    bind_struct(module, "OptionalParameters", Field{"count", &OptionalParameters::count},
                Field{"first_line", &OptionalParameters::first_line});
    bind_struct(module, "IslandPlace", Field{"island", &Seat::island}, Field{"parts", &Seat::island_peers},
                Field{"cut", &Seat::cut});
    bind_struct(module, "Epochs", Field{"samples", &Epochs::samples}, Field{"total", &Epochs::total},
                Field{"batch", &Epochs::batch}, Field{"seed", &Epochs::seed}, Field{"length", &Epochs::length},
                Field{"order", &Epochs::order}, Field{"shuffle", &Epochs::shuffle});
    bind_struct(module, "StepTraits", Field{"fewest_batches", &StepTraits::fewest_batches},
                Field{"is_adaptive", &StepTraits::is_adaptive});
    bind_struct(module, "LoadedRecord", Field{"name", &RunRecord::name}, Field{"length", &RunRecord::length},
                Field{"state", &RunRecord::state}, Field{"rollbacks", &RunRecord::rollbacks});
    bind_struct(module, "DirectoryFacts", Field{"lineage", &DirectoryFacts::lineage}, Field{"data", &DirectoryFacts::data},
                Field{"uploaded", &DirectoryFacts::uploaded}, Field{"bytes_per_s", &DirectoryFacts::bytes_per_s},
                Field{"experiment", &DirectoryFacts::experiment}, Field{"repeats", &DirectoryFacts::repeats});
    bind_facts<train::Setup>(module, "Setup");
    bind_facts<train::StepReport>(module, "StepReport");
}

}  // namespace pccl_python
