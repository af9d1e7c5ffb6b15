// Makes a Trainer from the settings of a method, and tells their defaults. See trainer.h.
#include <nanobind/stl/string.h>

#include "train/interface/python_calls.h"
#include "train/settings/config.h"
#include "trainer.h"

namespace pccl_python {

namespace {

/// Takes settings out of a dictionary by name. A name that remains at the end is unknown.
class Settings {
public:
    explicit Settings(const nb::dict &from) { rest_.update(from); }

    template <class T> void number(const char *name, T &field) {
        if (rest_.contains(name) && !nb::try_cast(take(name), field)) refuse(name);
    }
    template <class E> void enumeration(const char *name, E &field) {
        int value = 0;
        if (!rest_.contains(name)) return;
        if (!nb::try_cast(take(name), value)) refuse(name);
        field = enumerator<E>(value);
    }
    nb::object take(const char *name) {
        nb::object value = rest_[name];
        nb::del(rest_[name]);
        return value;
    }
    bool has(const char *name) const { return rest_.contains(name); }
    void check_empty() const {
        if (nb::len(rest_) != 0)
            throw nb::type_error(("invalid configuration: a trainer has no settings " +
                                  nb::cast<std::string>(nb::str(nb::list(rest_.keys()))) + ". Remove them")
                                     .c_str());
    }

private:
    [[noreturn]] static void refuse(const char *name) {
        const std::string why = std::string("invalid configuration: `") + name +
                                "` has a value of a wrong type. Use the type in the method's signature";
        throw nb::type_error(why.c_str());
    }

    nb::dict rest_;
};

pccl::train::FrozenParameters frozen_of(const nb::object &entries) {
    pccl::train::FrozenParameters frozen;
    for (const nb::handle item : entries) {
        const auto entry = nb::cast<nb::tuple>(item);
        const auto &view = nb::cast<const View &>(entry[3]);
        frozen[nb::cast<std::size_t>(entry[0])] = {
            nb::cast<std::string>(entry[1]), nb::cast<std::string>(entry[2]), view.datatype(),         view.count(),
            nb::cast<std::size_t>(entry[4]), nb::cast<std::string>(entry[5]), nb::cast<bool>(entry[6])};
    }
    return frozen;
}

/// The library's defaults for a method, by the names of pcclTrainerConfig_t: signatures in Python must equal them.
nb::dict trainer_defaults(int method) {
    pcclTrainerConfig_t c;
    if (!pccl::train::set_defaults(c, enumerator<pcclMethod_t>(method))) throw nb::value_error("unknown method");
    nb::dict all;
    all["sync_every"] = c.sync_every;
    all["outer_optimizer"] = static_cast<int>(c.outer_optimizer);
    all["outer_learning_rate"] = c.outer_learning_rate;
    all["outer_momentum"] = c.outer_momentum;
    all["newcomers"] = static_cast<int>(c.newcomers);
    all["fragment_pattern"] = static_cast<int>(c.fragment_pattern);
    all["fragments"] = c.fragments;
    all["overlap_steps"] = c.overlap_steps;
    all["mixing"] = c.mixing;
    all["penalty_mode"] = static_cast<int>(c.penalty_mode);
    all["penalty"] = c.penalty;
    all["clip_momentum"] = c.clip_momentum;
    all["weighted"] = c.weighted;
    all["round_ms"] = c.round_ms;
    all["min_peers"] = c.min_peers;
    all["rejoin_ms"] = c.rejoin_ms;
    all["verify_every"] = c.verify_every;
    all["optimize_topology"] = c.optimize_topology;
    all["sharded"] = c.sharded;
    all["graph"] = static_cast<int>(c.graph);
    all["graph_degree"] = c.graph_degree;
    all["graph_seed"] = c.graph_seed;
    all["partners"] = static_cast<int>(c.partners);
    all["merge"] = static_cast<int>(c.merge);
    all["exchange_wait_ms"] = c.exchange_wait_ms;
    all["own_weight"] = c.own_weight;
    all["variance"] = static_cast<int>(c.variance);
    all["weigh_by_age"] = c.weigh_by_age;
    all["non_finite"] = static_cast<int>(c.non_finite);
    all["outer_state_device"] = static_cast<int>(c.outer_state_device);
    all["sparse_keep"] = c.sparse_keep;
    all["sparse_bits"] = c.sparse_bits;
    all["error_decay"] = c.error_decay;
    all["sparse_mean"] = static_cast<int>(c.sparse_mean);
    all["quorum"] = c.quorum;
    all["grace_ms"] = c.grace_ms;
    all["max_gb_per_hour"] = c.max_gb_per_hour;
    all["communication_share"] = c.communication_share;
    return all;
}

}  // namespace

pcclTensorInfo_t info_of(const std::string &name, const View &view) {
    pcclTensorInfo_t info{};
    info.name = name.c_str();
    info.data = view.data();
    info.count = view.count();
    info.datatype = view.datatype();
    info.device_type = view.device_type();
    return info;
}

Trainer::Trainer(const nb::object &communicator, int method, const nb::list &parameters, const nb::dict &settings)
    : communicator_(communicator) {
    pcclTrainerConfig_t config;
    check(pcclTrainerConfigInit(&config, enumerator<pcclMethod_t>(method)), "pcclTrainerConfigInit");
    Settings given(settings);
    given.number("sync_every", config.sync_every);
    given.enumeration("outer_optimizer", config.outer_optimizer);
    given.number("outer_learning_rate", config.outer_learning_rate);
    given.number("outer_momentum", config.outer_momentum);
    given.enumeration("newcomers", config.newcomers);
    given.enumeration("fragment_pattern", config.fragment_pattern);
    given.number("fragments", config.fragments);
    given.number("overlap_steps", config.overlap_steps);
    given.number("mixing", config.mixing);
    given.enumeration("penalty_mode", config.penalty_mode);
    given.number("penalty", config.penalty);
    given.number("clip_momentum", config.clip_momentum);
    given.number("weighted", config.weighted);
    given.number("round_ms", config.round_ms);
    given.number("min_peers", config.min_peers);
    given.number("rejoin_ms", config.rejoin_ms);
    given.number("verify_every", config.verify_every);
    given.number("optimize_topology", config.optimize_topology);
    given.number("sharded", config.sharded);
    given.enumeration("graph", config.graph);
    given.number("graph_degree", config.graph_degree);
    given.number("graph_seed", config.graph_seed);
    given.enumeration("partners", config.partners);
    given.enumeration("merge", config.merge);
    given.number("exchange_wait_ms", config.exchange_wait_ms);
    given.number("own_weight", config.own_weight);
    given.enumeration("variance", config.variance);
    given.number("weigh_by_age", config.weigh_by_age);
    given.enumeration("non_finite", config.non_finite);
    given.enumeration("outer_state_device", config.outer_state_device);
    given.number("sparse_keep", config.sparse_keep);
    given.number("sparse_bits", config.sparse_bits);
    given.number("error_decay", config.error_decay);
    given.enumeration("sparse_mean", config.sparse_mean);
    given.number("quorum", config.quorum);
    given.number("grace_ms", config.grace_ms);
    given.number("max_gb_per_hour", config.max_gb_per_hour);
    given.number("communication_share", config.communication_share);
    std::string uncorrected;
    if (given.has("uncorrected")) {
        uncorrected = nb::cast<std::string>(given.take("uncorrected"));
        config.uncorrected = uncorrected.c_str();
    }
    std::string name;
    if (given.has("name")) {
        name = nb::cast<std::string>(given.take("name"));
        config.name = name.c_str();
    }
    std::string state_file;
    if (given.has("state_file")) {
        state_file = nb::cast<std::string>(given.take("state_file"));
        config.state_file = state_file.c_str();
    }
    pcclReduceOptions_t options;
    if (given.has("reduce")) {
        const auto spec = nb::cast<ReduceSpec>(given.take("reduce"));
        options = spec.options();
        config.reduce = &options;
        config.quantization = spec.descriptor(1, pcclFloat).quantization_options;
    }
    if (given.has("island_consensus")) {
        island_consensus_ = given.take("island_consensus");
        config.island_consensus = &Trainer::agree_with_island;
        config.agree_context = this;
    }
    auto frozen = frozen_of(given.has("frozen") ? given.take("frozen") : nb::list());
    given.check_empty();

    std::vector<std::string> names;
    std::vector<pcclTensorInfo_t> infos;
    names.reserve(parameters.size());
    for (const nb::handle item : parameters) {
        const auto pair = nb::cast<nb::tuple>(item);
        names.push_back(nb::cast<std::string>(pair[0]));
        infos.push_back(info_of(names.back(), nb::cast<const View &>(pair[1])));
        kept_[names.back()] = pair[1];
        counts_.push_back(infos.back().count);
    }
    names_ = names;
    Communicator *const used = communicator.is_none() ? nullptr : &nb::cast<Communicator &>(communicator);
    if (used) used->check_usable("pcclCreateTrainer");
    check(pccl::train::create_trainer(&config, used ? used->handle() : nullptr, infos.data(), infos.size(), std::move(frozen),
                                      &trainer_),
          "pcclCreateTrainer");
    if (used) depend_on(*used);
}

void bind_trainer_defaults(nb::module_ &module) { module.def("trainer_defaults", &trainer_defaults, nb::arg("method")); }

}  // namespace pccl_python
