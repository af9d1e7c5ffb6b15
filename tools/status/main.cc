// pccl-status, pccl-events and pccl-top show the state of a run in a terminal, and pccl-ctl changes it. One program: its name
// chooses what it does.
#include <pccl/master.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <string>
#include <thread>
#include <vector>

#include <CLI/CLI.hpp>
#include <nlohmann/json.hpp>

#include "common/command_line.h"
#include "common/json_format.h"
#include "common/say.h"
#include "status/keep_text.h"
#include "status/order.h"
#include "status/top.h"
#include "status/view.h"

namespace {

using nlohmann::json;
using namespace pccl::tools;

constexpr int kNoAnswer = 3;

struct Options {
    std::string master, token_file;
    bool print_json = false, all = false, follow = false, yes = false;
    double watch = 0;  ///< seconds; 0: once
    double timeout_s = 1800;
};

/// The options must outlive the result.
pcclCommConfig_t master_of(const Options &options) {
    pcclCommConfig_t config;
    (void)pcclCommConfigInit(&config);
    if (!options.master.empty()) config.master_address = options.master.c_str();
    if (!options.token_file.empty()) config.token_file = options.token_file.c_str();
    return config;
}

/// Throws std::runtime_error with the reason if the master does not answer.
std::string read(const Options &options, pcclStatusPart_t part, std::uint64_t after = 0) {
    const pcclCommConfig_t config = master_of(options);
    std::string text;
    if (pcclReadStatus(&config, part, after, &keep_text, &text) != pcclSuccess) throw std::runtime_error(pcclGetLastError());
    return text;
}

bool colours() { return pccl::sys::is_terminal(1) && !std::getenv("NO_COLOR"); }

std::size_t columns() {
    const std::size_t width = pccl::sys::terminal_columns();
    return width > 0 ? width : 160;
}

void print(const Line &line) {
    static constexpr const char *kCodes[] = {"", "\033[2m", "\033[32m", "\033[33m", "\033[31m", "\033[1m"};
    const char *const code = colours() ? kCodes[static_cast<int>(line.tone)] : "";
    std::printf("%s%s%s\n", code, line.text.c_str(), *code ? "\033[0m" : "");
}

void sleep_for(double seconds) { std::this_thread::sleep_for(std::chrono::duration<double>(seconds)); }

int show_status(const Options &options) {
    for (;;) {
        const std::string text = read(options, pcclStatusRun);
        const json status = parse_status(text);
        if (options.watch > 0 && pccl::sys::is_terminal(1)) std::printf("\033[H\033[2J");
        if (options.print_json)
            std::printf("%s\n", text.c_str());
        else
            for (const Line &line : lines_of(status, columns(), options.all))
                print(line);
        std::fflush(stdout);
        if (options.watch <= 0) return exit_status_of(status);
        sleep_for(options.watch);
    }
}

int show_events(const Options &options) {
    std::uint64_t last = 0;
    for (;;) {
        try {
            const json events = parse_status(read(options, pcclStatusEvents, last)).at("events");
            for (const json &event : events) {
                last = event.at("number");
                if (options.print_json)
                    std::printf("%s\n", event.dump().c_str());
                else
                    print(line_of_event(event));
            }
            std::fflush(stdout);
        } catch (const std::runtime_error &) {
            if (!options.follow || last == 0) throw;  // a restarted master answers again soon
        }
        if (!options.follow) return 0;
        sleep_for(1);
    }
}

/// Windows has no curses, and Zig cannot link that for macOS. There the status is printed again and again.
int show_top(Options options) {
    if constexpr (pccl::sys::kIsLinux)
        return pccl::tools::fill_screen([&] { return parse_status(read(options, pcclStatusRun)); });
    options.watch = 1;
    options.all = true;
    return show_status(options);
}

/// The change that pccl-ctl makes, and the question that comes before it.
struct Change {
    pcclRunAction_t action = pcclActionDrain;
    std::uint64_t value = 0;
    std::string question;  ///< "": the change needs no confirmation
};

/// False: the user does not want it.
bool confirm(const Options &options, std::string question) {
    if (options.yes || question.empty()) return true;
    if (!pccl::sys::is_terminal(0)) throw std::runtime_error("nobody can confirm this change. Add --yes");
    std::printf("%s [y/N] ", question.c_str());
    std::fflush(stdout);
    const int answer = std::getchar();
    return answer == 'y' || answer == 'Y';
}

int change_run(const Options &options, const Change &change) {
    if (!confirm(options, change.question)) return 0;
    const pcclCommConfig_t config = master_of(options);
    const auto give = [&] {
        if (pcclCommandRun(&config, change.action, change.value) != pcclSuccess) throw std::runtime_error(pcclGetLastError());
    };
    if (change.action >= pcclActionSave && change.action <= pcclActionFinish)
        return give_and_await({give, [&] { return parse_status(read(options, pcclStatusRun)); }}, options.timeout_s);
    give();
    std::printf("done\n");
    return 0;
}

constexpr const char *kControlHelp = R"(
The master must know you: `pccl-master token new --role admin --output admin.token`, then --token-file admin.token.

Examples:
  pccl-ctl --token-file admin.token save             all trainers save now
  pccl-ctl --token-file admin.token pause            they save and end; start them again to continue
  pccl-ctl --token-file admin.token finish           they end now, with one final model
  pccl-ctl --token-file admin.token drain 3          peer 3 leaves after its next outer step
  pccl-ctl --token-file admin.token remove 3 --yes   its calls fail at once; with --keep-out, its machine stays out
  pccl-ctl --token-file admin.token let-in 3         that machine can join again
  pccl-ctl --token-file admin.token close            newcomers are refused, until `open`
  pccl-ctl --token-file admin.token stragglers 60    members that delay the others for 60 s are removed; 0: never
  pccl-ctl --token-file admin.token traces           every peer writes a trace; `pccl-status --all` has the files
  pccl-ctl --token-file admin.token end-wait         a new run begins, although lost members may return
  pccl-ctl --token-file admin.token forget           the next run may begin from an older checkpoint

Exit status: 0 done or declined, 3 the master does not answer or refuses, 64 for an error in the command line.
save, pause and finish return 1 if a peer could not obey, 2 if the outcome is not known, and 130 after Ctrl-C.
)";

int control(int argc, char **argv) {
    Options options;
    Change change;
    std::uint64_t peer = 0;
    double seconds = 0;
    bool keeps_out = false;
    CLI::App app{"Changes a run: saves, pauses or finishes it, removes members, closes it to newcomers, requests traces.",
                 "pccl-ctl"};
    app.add_option("--master", options.master,
                   "join string or address of the master; default: PCCL_MASTER, or a master on this machine")
        ->type_name("MASTER");
    app.add_option("--token-file", options.token_file, "file with a join string of the role admin")->type_name("FILE");
    app.add_flag("--yes", options.yes, "do not ask for a confirmation");
    app.footer(kControlHelp);
    app.require_subcommand(1);
    app.fallthrough();
    const auto order = [&](const char *name, const char *help, pcclRunAction_t action, const char *question) {
        auto *command = app.add_subcommand(name, help);
        command->add_option("--timeout", options.timeout_s, "stop waiting after this time; 0: never; default: 1800")
            ->type_name("SECONDS")
            ->check(CLI::Range(0.0, 4e6));
        command->callback([&, action, question] { change = {action, 0, question}; });
    };
    order("save", "have all trainers save now, and wait for them", pcclActionSave, "");
    order("pause", "have all trainers save and end, to continue later", pcclActionPause,
          "End all trainers? Those with a checkpoint_dir save; other programs must save by themselves.");
    order("finish", "have all trainers end now, with one final model", pcclActionFinish,
          "Finish the run now, before its last step?");
    const auto of_peer = [&](const char *name, const char *help, pcclRunAction_t action, const char *question) {
        auto *command = app.add_subcommand(name, help);
        command->add_option("peer", peer, "its number, as pccl-status prints it")->required()->type_name("PEER");
        command->callback([&, action, question] { change = {action, peer, question + std::to_string(peer) + "?"}; });
        return command;
    };
    of_peer("drain", "ask a peer to leave; trainers leave after their next outer step", pcclActionDrain,
            "Ask to leave the run: peer ");
    of_peer("remove", "remove a peer at once; its calls fail", pcclActionRemove, "Remove at once: peer ")
        ->add_flag("--keep-out", keeps_out, "its machine cannot join again until `let-in`");
    of_peer("let-in", "let a machine that is kept out join again", pcclActionLetIn, "Let in again: the machine of peer ");
    app.add_subcommand("close", "refuse newcomers")->callback([&] {
        change = {pcclActionAdmit, 0, "Refuse all newcomers from now on?"};
    });
    app.add_subcommand("open", "admit newcomers again")->callback([&] {
        change = {pcclActionAdmit, 1, "Admit newcomers again?"};
    });
    app.add_subcommand("traces", "have every peer write a trace of its last events")->callback([&] {
        change = {pcclActionWriteTraces, 0, "Have every peer write a trace?"};
    });
    app.add_subcommand("end-wait", "let a new run begin although lost members may return")->callback([&] {
        change = {pcclActionEndWait, 0,
                  "Stop waiting for lost members? They cannot join a new run that has come further than theirs."};
    });
    app.add_subcommand("forget", "forget the runs without members, to go back to an older checkpoint")->callback([&] {
        change = {pcclActionForget, 0, "Forget the runs without members? Their checkpoints then no longer win over a new run."};
    });
    auto *stragglers = app.add_subcommand("stragglers", "set the time after which members that delay the others are removed");
    stragglers->add_option("seconds", seconds, "0: never")->required()->type_name("SECONDS")->check(CLI::Range(0.0, 4e6));
    stragglers->callback([&] {
        change = {pcclActionStragglerLimit, static_cast<std::uint64_t>(seconds * 1000), "Change the limit for stragglers?"};
    });
    if (const auto status = pccl::tools::CommandLine(argc, argv).parse(app)) return *status;
    if (keeps_out) change.action = pcclActionKeepOut;
    return change_run(options, change);
}

constexpr const char *kStatusHelp = R"(
Exit status: 0 the run trains or is idle, 1 it waits, recovers or has a slow link, 2 it is stalled, 3 no master answers.

Examples:
  pccl-status                          the run of a master on this machine, or that of PCCL_MASTER
  pccl-status pccl://host:48148/K1...  a run elsewhere, by its join string
  pccl-status --all --watch 2          all members, every two seconds
  pccl-status --json | jq .members
)";

}  // namespace

int main(int argc, char **argv) {
    const std::string name = argc > 0 ? std::filesystem::path(argv[0]).stem().string() : "pccl-status";
    const bool events = name == "pccl-events", top = name == "pccl-top";
    if (!pccl::sys::getenv("PCCL_LOG_LEVEL")) pccl::sys::setenv("PCCL_LOG_LEVEL", "ERROR");
    if (pcclInit() != pcclSuccess) return kNoAnswer;
    if (name == "pccl-ctl") {
        try {
            return control(argc, argv);
        } catch (const std::exception &error) {
            pccl::tools::say("pccl-ctl", error.what());
            return kNoAnswer;
        }
    }
    Options options;
    CLI::App app{events ? "Prints the joins, losses, restarts and stalls of a run."
                 : top  ? "Shows a run live, on the whole terminal."
                        : "Shows whether a run trains, and if not, who is to blame.",
                 name};
    app.add_option("master", options.master,
                   "join string or address of the master; default: PCCL_MASTER, or a master on this machine")
        ->type_name("MASTER");
    app.add_option("--token-file", options.token_file, "file with the join string")->type_name("FILE");
    if (!top) app.add_flag("--json", options.print_json, "print JSON");
    if (events) app.add_flag("--follow", options.follow, "continue to print new events");
    if (!events && !top) {
        app.add_flag("--all", options.all, "print all members, not only those in trouble");
        app.add_option("--watch", options.watch, "repeat at this interval")
            ->type_name("SECONDS")
            ->check(CLI::Range(0.2, 86400.0));
        app.footer(kStatusHelp);
    }
    if (const auto status = pccl::tools::CommandLine(argc, argv).parse(app)) return *status;
    try {
        return events ? show_events(options) : top ? show_top(options) : show_status(options);
    } catch (const std::exception &error) {
        pccl::tools::say(name, error.what());
        return kNoAnswer;
    }
}
