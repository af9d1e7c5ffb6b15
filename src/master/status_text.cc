// See status_text.h.
#include "master/status_text.h"

#include <algorithm>
#include <cstdio>

#include <nlohmann/json.hpp>

#include "base/trainer_tags.h"
#include "base/units.h"
#include "kernel/hash.h"
#include "protocol/status/answers.h"

namespace pccl::master {
namespace {

using nlohmann::json;
using namespace protocol;

/// Raised when a field changes its meaning.
constexpr int kSchema = 1;

double seconds(Duration duration) { return std::chrono::duration<double>(duration).count(); }

json ids(const std::vector<PeerId> &peers) {
    json list = json::array();
    for (const PeerId id : peers)
        list.push_back(id.value);
    return list;
}

json to_json(const Rates &rates) {
    return {{"operations_per_s", rates.operations},
            {"sent_bytes_per_s", rates.sent},
            {"received_bytes_per_s", rates.received},
            {"communicating", rates.communicating}};
}

json to_json(const PeerStatus &peer) {
    const wire::PeerReport &report = peer.report;
    json published = json::object();
    for (const auto &[name, value] : report.published)
        published[name] = value;  // a value that is not finite becomes null
    json out = {{"peer", peer.id.value},
                {"name", report.name},
                {"host", report.host},
                {"version", report.version},
                {"address", pccl::to_string(peer.address)},
                {"group", peer.group.value},
                {"island", peer.island},
                {"island_text", std::to_string(peer.island)},
                {"connected_s", seconds(peer.connected)},
                {"silent_s", seconds(peer.silent)},
                {"call", peer.call},
                {"in_call_s", seconds(peer.in_call)},
                {"operations", report.operations},
                {"sent_bytes", report.sent},
                {"received_bytes", report.received},
                {"rates", to_json(peer.rates)},
                {"published", std::move(published)},
                {"device", report.device},
                {"trace", report.trace},
                {"leaving", report.leaving},
                {"rests", peer.rests},
                {"lacks_state", peer.lacks_state}};
    if (const auto &share = peer.share) {
        out["training"] = {{"step_share", share->steps},
                           {"waiting", share->waiting},
                           {"step_s", share->step_s},
                           {"step_age_s", seconds(share->step_age)},
                           {"left_out", report.training.flaw != TrainingReport::Flaw::none},
                           {"cannot_help", report.training.cannot_help},
                           {"rounds_left_out", report.training.rounds_left_out}};
    }
    if (!peer.waits.empty()) out["waits"] = peer.waits;
    if (const wire::PullProgress &pull = report.pull; pull.total != 0)
        out["state_transfer"] = {{"done_bytes", pull.done}, {"total_bytes", pull.total}, {"bytes_per_s", pull.bytes_per_s}};
    return out;
}

json to_json(const OperationStatus &operation) {
    json parts = json::array();
    for (const auto &part : operation.parts)
        parts.push_back({{"peer", part.member.value},
                         {"sent_bytes", part.sent},
                         {"received_bytes", part.received},
                         {"waits_for", ids(part.waits_for)}});
    return {{"collective", name_of(operation.collective)},
            {"bytes", operation.size},
            {"group", operation.group.value},
            {"tag", operation.id.tag.value},
            {"tag_text", std::to_string(operation.id.tag.value)},  // JavaScript rounds numbers beyond 2^53
            {"purpose", trainer_tags::purpose_of(operation.id.tag.value)},
            {"number", operation.id.seq},
            {"open_s", seconds(operation.open)},
            {"members", std::move(parts)},
            {"missing", ids(operation.missing)}};
}

json to_json(const LinkStatus &link) {
    return {{"first", link.first.value},
            {"second", link.second.value},
            {"up", link.up},
            {"why", link.why},
            {"round_trip_s", link.round_trip_us / 1e6},
            {"mbit_forth", link.mbit_forth},
            {"mbit_back", link.mbit_back},
            {"retransmitted", link.retransmitted},
            {"way", link.up ? wire::name_of(link.way) : ""},
            {"records", link.up ? wire::name_of(link.records) : ""}};
}

json to_json(const Finding &finding) {
    return {{"kind", name_of(finding.kind)},     {"peer", finding.who.value}, {"other", finding.other.value},
            {"for_s", seconds(finding.lasting)}, {"what", finding.what},      {"evidence", finding.evidence}};
}

json to_json(const std::pair<Departure, std::optional<Duration>> &entry) {
    const auto &[one, age] = entry;
    return {{"peer", one.peer.value},
            {"name", one.name},
            {"reason", one.words().name},
            {"text", one.words().text},
            {"age_s", age ? json(seconds(*age)) : json()}};
}

json to_json(const GroupStatus &group) {
    return {{"group", group.id.value}, {"ring", ids(group.ring)}, {"revision", group.revision}, {"changing", group.changing}};
}

json trainings_json(const RunStatus &status) {
    const auto or_null = [](const std::optional<double> &value) { return value ? json(*value) : json(); };
    json list = json::array();
    for (const TrainingStatus &t : status.trainings) {
        json answers = json::array(), checkpoint;
        for (const Answer &a : t.is_secondary ? std::vector<Answer>() : answers_of(status, t))
            answers.push_back({{"question", a.question}, {"answer", a.answer}, {"detail", a.detail}, {"warns", a.is_warning}});
        if (t.checkpoint.kind != TrainingReport::Checkpoint::none) {
            checkpoint = {{"step", t.checkpoint.step},
                          {"age_s", seconds(t.checkpoint_age)},
                          {"peer", t.checkpoint.peer.value},
                          {"loaded", t.checkpoint.kind == TrainingReport::Checkpoint::loaded}};
        }
        list.push_back({{"group", t.group.value},
                        {"finished", t.finished()},
                        {"state", name_of(t.state)},
                        {"furthest_step", t.furthest_step},
                        {"trainers", t.trainers},
                        {"contributors", t.contributors},
                        {"round", t.round},
                        {"outer_steps", t.outer_steps},
                        {"round_age_s", seconds(t.round_age)},
                        {"round_s", or_null(t.round_s)},
                        {"loss", or_null(t.loss)},
                        {"step", t.step},
                        {"total_steps", t.total_steps},
                        {"left_s", or_null(t.left_s)},
                        {"epoch", or_null(t.epoch())},
                        {"samples_per_s", or_null(t.samples_per_s)},
                        {"waiting", t.waiting},
                        {"checkpoint", std::move(checkpoint)},
                        {"answers", std::move(answers)}});
    }
    return list;
}

json order_json(const RunStatus &status) {
    const OrderAccount &account = status.account;
    if (account.order().kind == RunOrder::Kind::none) return nullptr;
    json peers = json::array();
    for (const auto &[id, part] : account.parts()) {
        peers.push_back({{"peer", id.value},
                         {"name", part.name},
                         {"state", name_of(part.state)},
                         {"step", part.step},
                         {"cause", part.cause},
                         {"text", account.text_of(id)}});
    }
    const auto step = account.step();
    return {{"action", name_of(account.order().kind)},
            {"number", account.order().number},
            {"age_s", seconds(status.order_age)},
            {"outcome", name_of(account.outcome())},
            {"step", step ? json(*step) : json()},
            {"summary", account.text()},
            {"peers", std::move(peers)}};
}

json to_json(const TimelineEvent &event) {
    static constexpr const char *kKinds[] = {"none",    "joined",  "left", "lost",  "refused",   "restarted",
                                             "stalled", "misused", "view", "state", "commanded", "remark"};
    static constexpr const char *kLevels[] = {"debug", "info", "warn", "error", "fatal", "off"};
    return {{"number", event.number},
            {"time", event.at},
            {"kind", kKinds[static_cast<std::size_t>(event.kind)]},
            {"level", kLevels[static_cast<std::size_t>(event.level)]},
            {"peer", event.about.value},
            {"text", event.text}};
}

json to_json(const Sample &sample) {
    json out = to_json(sample.rates);
    out["time"] = sample.at;
    out["members"] = sample.members;
    out["published"] = sample.published;
    if (!sample.training.empty()) out["training"] = sample.training;
    return out;
}

template <class T> json list_of(const std::vector<T> &items) {
    json list = json::array();
    for (const T &item : items)
        list.push_back(to_json(item));
    return list;
}

/// Names the run without its id, which only its peers may know.
std::string run_name(const Secret &run) {
    char name[20];
    std::snprintf(name, sizeof name, "%016llx", static_cast<unsigned long long>(kernel::checksum(run.data(), run.size())));
    return name;
}

std::string text(const json &value) { return value.dump(-1, ' ', false, json::error_handler_t::replace); }

}  // namespace

std::string status_json(const RunStatus &status, const MasterFacts &facts) {
    return text({{"schema", kSchema},
                 {"run", run_name(status.run)},
                 {"version", facts.version},
                 {"time", facts.now},
                 {"uptime_s", facts.now - facts.started_at},
                 {"health", name_of(status.health)},
                 {"summary", status.summary},
                 {"world_size", status.members.size()},
                 {"view", status.view.value},
                 {"rates", to_json(status.rates)},
                 {"sent_bytes", status.watched.sent},
                 {"closed", status.closed},
                 {"straggler_limit_s", seconds(status.straggler_limit)},
                 {"problems", list_of(status.problems)},
                 {"training", trainings_json(status)},
                 {"order", order_json(status)},
                 {"members", list_of(status.members)},
                 {"newcomers", list_of(status.newcomers)},
                 {"departures", list_of(status.departures)},
                 {"groups", list_of(status.groups)},
                 {"operations", list_of(status.operations)},
                 {"links", list_of(status.links)},
                 {"relays", status.relays}});
}

std::string events_json(const std::vector<TimelineEvent> &events) {
    return text({{"schema", kSchema}, {"events", list_of(events)}});
}
std::string samples_json(const SampleHistory &samples) {
    return text({{"schema", kSchema}, {"samples", list_of(samples.recent())}, {"earlier", list_of(samples.earlier())}});
}

}  // namespace pccl::master
