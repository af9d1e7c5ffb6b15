// See view.h.
#include "status/view.h"

#include <algorithm>
#include <array>
#include <cstdio>
#include <ctime>
#include <map>
#include <set>

#include <nlohmann/json.hpp>

#include "base/clean_text.h"
#include "base/units.h"
#include "system/process.h"

namespace pccl::tools {
namespace {

using nlohmann::json;

constexpr double kSilent = 2.5, kLongCall = 2;  ///< seconds after which a member is shown as in trouble

std::string span(double seconds) {
    if (seconds < 60) return short_number(seconds) + " s";
    if (seconds < 3600) return std::to_string(static_cast<int>(seconds / 60)) + " min";
    return seconds < 172800 ? short_number(seconds / 3600) + " h" : std::to_string(static_cast<int>(seconds / 86400)) + " days";
}

/// The first `width` characters of UTF-8 text.
std::string cut(const std::string &text, std::size_t width) {
    std::size_t characters = 0, at = 0;
    for (; at < text.size(); ++at) {
        const bool begins = (static_cast<unsigned char>(text[at]) & 0xC0) != 0x80;
        if (begins && characters++ == width) break;
    }
    return text.substr(0, at);
}

std::size_t width_of(const std::string &text) {
    return static_cast<std::size_t>(
        std::ranges::count_if(text, [](char c) { return (static_cast<unsigned char>(c) & 0xC0) != 0x80; }));
}

/// Breaks between words, and continues with an indent.
void add_wrapped(std::vector<Line> &lines, const std::string &text, std::size_t width, Tone tone) {
    std::string line, indent;
    for (std::size_t at = 0; at < text.size();) {
        const std::size_t end = std::min(text.find(' ', at), text.size());
        const std::string word = text.substr(at, end - at);
        if (!line.empty() && width_of(line) + 1 + width_of(word) > width) {
            lines.push_back({cut(line, width), tone});
            indent = "  ";
            line.clear();
        }
        line += line.empty() ? indent + word : " " + word;
        at = end + 1;
    }
    lines.push_back({cut(line, width), tone});
}

Tone tone_of(const std::string &health) {
    if (health == "training" || health == "idle") return Tone::good;
    return health == "stalled" ? Tone::bad : Tone::warning;
}

/// How the links were made, if a router is in the way of some.
void add_ways(std::vector<Line> &lines, const json &status, std::size_t width) {
    std::size_t direct = 0;
    std::map<std::string, std::string> pairs;
    for (const json &link : status.at("links")) {
        const std::string way = link.value("way", "");
        direct += way == "direct" || way == "memory";
        pairs[way] += (pairs[way].empty() ? "" : ", ") + link.at("first").dump() + "-" + link.at("second").dump();
    }
    if (pairs["punched"].empty() && pairs["relayed"].empty()) return;
    std::string text = "links: " + std::to_string(direct) + " direct";
    if (!pairs["punched"].empty()) text += "; through routers: " + pairs["punched"];
    if (!pairs["relayed"].empty()) text += "; relayed: " + pairs["relayed"];
    add_wrapped(lines, text, width, Tone::dim);
}

/// The number of links with each kind of encryption.
void add_records(std::vector<Line> &lines, const json &status, std::size_t width) {
    std::map<std::string, std::size_t> links;
    for (const json &link : status.at("links"))
        ++links[link.value("records", "")];
    if (links["aegis"] + links["tls"] == 0) return;
    const std::string text =
        "records of links: " + std::to_string(links["aegis"]) + " AEGIS, " + std::to_string(links["tls"]) + " TLS";
    add_wrapped(lines, text, width, Tone::dim);
}

/// The answers about each training, and the part of each trainer. A large run shows only the `blamed` ones.
void add_training(std::vector<Line> &lines, const json &status, const std::set<std::uint64_t> &blamed, std::size_t width,
                  bool all) {
    constexpr std::size_t kFewTrainers = 8;
    const json trainings = status.value("training", json::array());
    for (const json &training : trainings) {
        if (!training.at("answers").empty())
            lines.push_back({trainings.size() > 1 ? "group " + training.at("group").dump() : "", Tone::dim});
        for (const json &one : training.at("answers")) {
            add_wrapped(lines,
                        printable(one.value("question", "") + " " + one.value("answer", "") + ". " + one.value("detail", "")),
                        width, one.value("warns", false) ? Tone::warning : Tone::plain);
        }
    }
    for (const json &member : status.at("members")) {
        const bool bad = blamed.contains(member.at("peer"));
        if (!member.contains("training") || (!all && !bad && status.at("members").size() > kFewTrainers)) continue;
        const json &part = member.at("training");
        add_wrapped(lines,
                    "peer " + member.at("peer").dump() + " (" + printable(member.at("name")) +
                        "): " + percent_text(part.at("step_share")) + " of the steps, waits " + percent_text(part.at("waiting")) +
                        ", rounds left out: " + part.at("rounds_left_out").dump(),
                    width, bad ? Tone::bad : Tone::dim);
    }
}

/// The last order of an operator, with the peers that have not saved.
void add_order(std::vector<Line> &lines, const json &status, std::size_t width, bool all) {
    constexpr std::size_t kFewPeers = 8;
    const json order = status.value("order", json());
    if (order.is_null()) return;
    const Tone tone = order.at("outcome") == "done" ? Tone::dim : Tone::warning;
    add_wrapped(lines, "command of " + span(order.at("age_s")) + " ago: " + printable(order.at("summary")), width, tone);
    std::size_t shown = 0;
    for (const json &peer : order.at("peers")) {
        if (all || (peer.at("state") != "saved" && ++shown <= kFewPeers))
            add_wrapped(lines, printable(peer.at("text")), width, tone);
    }
}

/// Without `all`, only the machines that wait for an operator.
void add_departures(std::vector<Line> &lines, const json &status, std::size_t width, bool all) {
    for (const json &one : status.value("departures", json::array())) {
        const bool is_kept_out = one.at("reason") == "kept_out";
        if (!all && !is_kept_out) continue;
        const std::string age = one.at("age_s").is_null() ? "" : ", " + span(one.at("age_s")) + " ago";
        add_wrapped(lines,
                    "gone: peer " + one.at("peer").dump() + " (" + printable(one.at("name")) + "): " + printable(one.at("text")) +
                        age,
                    width, is_kept_out ? Tone::warning : Tone::dim);
    }
}

using Row = std::array<std::string, 7>;

}  // namespace

int exit_status_of(const json &status) {
    const Tone tone = tone_of(status.at("health").get<std::string>());
    return tone == Tone::good ? 0 : tone == Tone::warning ? 1 : 2;
}

Line line_of_event(const json &event) {
    const auto seconds = static_cast<std::time_t>(event.at("time").get<double>());
    const std::tm local = sys::local_time(seconds);
    char time[32];
    std::strftime(time, sizeof time, "%Y-%m-%d %H:%M:%S ", &local);
    const std::string kind = event.at("kind");
    const bool bad = kind == "lost" || kind == "stalled" || kind == "misused";
    return {time + printable(event.at("text")), bad ? Tone::bad : Tone::plain};
}

std::vector<Line> lines_of(const json &status, std::size_t width, bool all) {
    std::vector<Line> lines;
    const std::string health = status.at("health");
    add_wrapped(lines, health + ": " + printable(status.at("summary")), width,
                health == "training" && !status.at("problems").empty() ? Tone::warning : tone_of(health));
    const auto world = status.at("world_size").get<std::size_t>();
    lines.push_back(
        {cut("run " + status.at("run").get<std::string>() + ", " + std::to_string(world) + (world == 1 ? " member" : " members") +
                 ", view " + std::to_string(status.at("view").get<std::uint64_t>()) + ", master up for " +
                 span(status.at("uptime_s")),
             width),
         Tone::dim});
    std::set<std::uint64_t> blamed, left_out, cannot_save;
    for (const json &problem : status.at("problems")) {
        blamed.insert(problem.at("peer").get<std::uint64_t>());
        if (problem.at("kind") == "left_out") left_out.insert(problem.at("peer").get<std::uint64_t>());
        if (problem.at("kind") == "save_fails") cannot_save.insert(problem.at("peer").get<std::uint64_t>());
        if (&problem == &status.at("problems").front()) continue;  // in the summary
        add_wrapped(lines, printable(problem.at("what").get<std::string>() + ": " + problem.at("evidence").get<std::string>()),
                    width, Tone::bad);
    }
    add_training(lines, status, blamed, width, all);
    add_order(lines, status, width, all);

    std::vector<Row> rows{{"peer", "name", "address", "state", "sends", "communicates", "published"}};
    std::vector<Tone> tones{Tone::strong};
    for (const json &member : status.at("members")) {
        const double silent = member.at("silent_s"), in_call = member.at("in_call_s");
        const std::string call = member.at("call");
        const bool bad = blamed.contains(member.at("peer")) || silent > kSilent, leaving = member.value("leaving", false);
        if (!all && !bad && !leaving && (call.empty() || in_call < kLongCall)) continue;
        std::string published;
        for (const auto &[name, value] : member.at("published").items())
            published += (published.empty() ? "" : ", ") + name + " " + (value.is_number() ? short_number(value) : "?");
        const json &rates = member.at("rates");
        rows.push_back({std::to_string(member.at("peer").get<std::uint64_t>()), printable(member.at("name")),
                        member.at("address"),
                        silent > kSilent                                            ? "silent for " + span(silent)
                        : leaving                                                   ? "asked to leave"
                        : left_out.contains(member.at("peer"))                      ? "left out"
                        : cannot_save.contains(member.at("peer"))                   ? "cannot save"
                        : !call.empty()                                             ? "in " + call + " for " + span(in_call)
                        : bad                                                       ? "delays others"
                        : member.value("/training/cannot_help"_json_pointer, false) ? "cannot help"
                                                                                    : "ok",
                        rate_text(rates.at("sent_bytes_per_s")),
                        short_number(100 * rates.at("communicating").get<double>()) + " %", printable(published)});
        tones.push_back(bad ? Tone::bad : Tone::plain);
    }
    std::array<std::size_t, std::tuple_size_v<Row>> widths{};
    for (const Row &row : rows)
        for (std::size_t i = 0; i < row.size(); ++i)
            widths[i] = std::max(widths[i], std::min<std::size_t>(width_of(row[i]), 40));
    if (rows.size() > 1) lines.push_back({"", Tone::plain});
    for (std::size_t r = 0; r < rows.size() && rows.size() > 1; ++r) {
        std::string text;
        for (std::size_t i = 0; i < rows[r].size(); ++i) {
            const std::string cell = cut(rows[r][i], widths[i]);
            text += cell + std::string(widths[i] - width_of(cell) + 2, ' ');
        }
        text.erase(text.find_last_not_of(' ') + 1);
        lines.push_back({cut(text, width), tones[r]});
    }
    for (const json &member : status.at("members")) {
        const std::string trace = member.value("trace", "");
        if (!all || trace.empty()) continue;
        const std::string peer = std::to_string(member.at("peer").get<std::uint64_t>());
        add_wrapped(lines, printable("trace of peer " + peer + ": " + member.at("host").get<std::string>() + ":" + trace), width,
                    Tone::dim);
    }
    add_ways(lines, status, width);
    add_records(lines, status, width);
    add_departures(lines, status, width, all);
    if (const std::string closed = status.value("closed", ""); !closed.empty())
        add_wrapped(lines, printable(closed), width, Tone::warning);
    for (const json &newcomer : status.at("newcomers")) {
        add_wrapped(lines,
                    "newcomer: peer " + std::to_string(newcomer.at("peer").get<std::uint64_t>()) + " (" +
                        printable(newcomer.at("name")) + ") waits for " + span(newcomer.at("connected_s")) + ", because " +
                        printable(newcomer.at("waits")),
                    width, Tone::warning);
    }
    return lines;
}

}  // namespace pccl::tools
