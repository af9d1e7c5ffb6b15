// See status_text.h.
#include "master/status_text.h"

#include <algorithm>
#include <cstdio>

#include <nlohmann/json.hpp>

#include "base/trainer_tags.h"
#include "base/units.h"
#include "kernel/hash.h"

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
                {"lacks_state", peer.lacks_state}};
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
            {"way", link.up ? wire::name_of(link.way) : ""}};
}

json to_json(const Finding &finding) {
    return {{"kind", name_of(finding.kind)},     {"peer", finding.who.value}, {"other", finding.other.value},
            {"for_s", seconds(finding.lasting)}, {"what", finding.what},      {"evidence", finding.evidence}};
}

json to_json(const GroupStatus &group) {
    return {{"group", group.id.value}, {"ring", ids(group.ring)}, {"revision", group.revision}, {"changing", group.changing}};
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

/// One family of metrics.
class Family {
public:
    Family(std::string &out, const char *name, const char *type, const char *help) : out_(out), name_(name) {
        out_.append("# HELP ")
            .append(name)
            .append(" ")
            .append(help)
            .append("\n# TYPE ")
            .append(name)
            .append(" ")
            .append(type)
            .append("\n");
    }
    Family &add(const std::string &labels, double value, const char *suffix = "") {
        const std::string number = with_digits(value, 17).insert(0, 1, ' ').append("\n");
        out_.append(name_).append(suffix).append(labels.empty() ? "" : "{" + labels + "}").append(number);
        return *this;
    }

private:
    std::string &out_;
    const char *name_;
};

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
                 {"closed", status.closed},
                 {"straggler_limit_s", seconds(status.straggler_limit)},
                 {"problems", list_of(status.problems)},
                 {"members", list_of(status.members)},
                 {"newcomers", list_of(status.newcomers)},
                 {"groups", list_of(status.groups)},
                 {"operations", list_of(status.operations)},
                 {"links", list_of(status.links)},
                 {"relays", status.relays}});
}

std::string events_json(const std::vector<TimelineEvent> &events) {
    return text({{"schema", kSchema}, {"events", list_of(events)}});
}
std::string samples_json(const std::vector<Sample> &samples) {
    return text({{"schema", kSchema}, {"samples", list_of(samples)}});
}

std::string metrics_text(const RunStatus &status, const MasterFacts &facts) {
    std::string out;
    Family(out, "pccl_build_info", "gauge", "The release of the master.").add("version=\"" + facts.version + "\"", 1);
    Family(out, "pccl_master_start_time_seconds", "gauge", "When the master started, in seconds since 1970.")
        .add("", facts.started_at);
    Family(out, "pccl_members", "gauge", "Members of the run.").add("", static_cast<double>(status.members.size()));
    Family(out, "pccl_newcomers", "gauge", "Peers that wait to be admitted.")
        .add("", static_cast<double>(status.newcomers.size()));
    Family(out, "pccl_view_number", "gauge", "Number of the view. It grows when the members change.")
        .add("", static_cast<double>(status.view.value));
    Family health(out, "pccl_health", "gauge", "1 for the present state of the run, 0 for the others.");
    for (const auto each : {RunStatus::Health::training, RunStatus::Health::idle, RunStatus::Health::waiting,
                            RunStatus::Health::recovering, RunStatus::Health::stalled})
        health.add(std::string("state=\"") + name_of(each) + "\"", each == status.health ? 1 : 0);
    Family problems(out, "pccl_problems", "gauge", "Present problems, by kind.");
    for (int i = 0; i < Finding::kKinds; ++i) {
        const auto kind = static_cast<Finding::Kind>(i);
        const auto count = std::ranges::count(status.problems, kind, &Finding::kind);
        problems.add(std::string("kind=\"") + name_of(kind) + "\"", static_cast<double>(count));
    }
    Family(out, "pccl_communicating_ratio", "gauge", "Share of the time in which members communicate, as a mean over them.")
        .add("", status.rates.communicating);
    const auto &totals = status.totals;
    Family(out, "pccl_sent_bytes_total", "counter", "Bytes that peers sent to one another.")
        .add("", static_cast<double>(totals.sent));
    Family(out, "pccl_received_bytes_total", "counter", "Bytes that peers received from one another.")
        .add("", static_cast<double>(totals.received));
    Family durations(out, "pccl_operation_duration_seconds", "histogram",
                     "Durations of operations, each counted at every member.");
    double count = 0, bound = 0.001;
    for (std::size_t i = 0; i < totals.durations.size(); ++i, bound *= 4) {
        count += static_cast<double>(totals.durations[i]);
        const std::string le = "le=\"" + with_digits(bound, 6) + "\"";
        durations.add(i + 1 == totals.durations.size() ? "le=\"+Inf\"" : le, count, "_bucket");
    }
    durations.add("", static_cast<double>(totals.duration_us) / 1e6, "_sum").add("", count, "_count");
    return out;
}

}  // namespace pccl::master
