// pccl-run: starts a program as a peer, starts it again if it fails, and lets it leave the run in time when the machine is about
// to go away. The events of the run list each start and end.
#include <pccl/master.h>
#include <pccl/pccl.h>
#include <pccl/train.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include <sys/wait.h>
#include <unistd.h>

#include <CLI/CLI.hpp>

#include "base/time.h"
#include "common/child.h"
#include "common/command_line.h"
#include "common/say.h"
#include "master_options.h"
#include "run/descendants.h"
#include "run/host.h"
#include "run/kept_out.h"
#include "run/leave_files.h"
#include "run/notice.h"
#include "run/passed_signals.h"
#include "run/python_folder.h"
#include "run/settings.h"
#include "run/typed.h"
#include "tls/join_string.h"

namespace {

using namespace pccl::tools;
using pccl::Duration;
using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr const char *kHelp = R"(
A program that fails is started again, after a delay that doubles with each failure in a row. A program that ended with status 0 is
not started again. A trainer that is started again after its run has ended trains nothing. Its program continues if it has the final
model or a `checkpoint_dir`; otherwise it ends, and the status is that of its failure. After `pccl-ctl remove --keep-out`, the
program starts again only when an operator lets its machine in.

On SIGTERM, and when --notice reports that the machine will go away, the program is asked to leave the run: a trainer does so after
its next outer step, or within the round if that step would come too late. Other programs see the request in `leave_requested`
(pcclIsLeaveRequested). If the program still runs when the time of --grace is over, or at a second SIGTERM, it is killed. systemd and
Slurm send SIGTERM to all processes at once; a peer takes it for the same request, and torchrun, Accelerate and DeepSpeed wait for
their workers. Processes that the program leaves behind are ended.

A program that has left an unfinished run ends with status 75, and is not started again: the same command continues the run. If the
run has ended without this machine, the status is 69. A Python program takes these statuses by itself, so a shell script stops.

SIGUSR1, SIGUSR2, SIGHUP, SIGQUIT, SIGALRM, SIGXCPU and SIGURG are passed on. A program that one of them ends is not started again.

Examples:
  pccl-run --share --host trl sft --config sft.yaml
  PCCL_MASTER=pccl://10.0.0.1:48148/K1... pccl-run python train.py --lr 0.1
  pccl-run --token-file join.token --notice aws torchrun --nproc-per-node 8 train.py

Exit status: that of the program, 128 and the number of the signal that killed it, 75 or that of --unfinished-status, 69, or 64 for
an error in the command line.
)";

constexpr milliseconds kLook{200}, kLookForOrphans{20}, kAskOperator{3000};
/// Between SIGTERM and SIGKILL for the processes that the program has left behind.
constexpr seconds kOrphanGrace{3};
/// A program that ran for this long has not failed at its start.
constexpr seconds kSettled{60};
/// A program gets this time to save and to end after it has left the run, but at most a third of the time until its deadline.
constexpr seconds kTimeToEnd{10};
constexpr std::uint32_t kReportLimit_ms = 3000;
constexpr int kExitNotFound = 127;

struct Options {
    std::string master, token_file, notice, host;
    std::string delay = "1s", longest_delay = "1m", grace = "2m", notice_every = "1s";
    std::optional<seconds> given_grace;
    int failures = 10;
    int unfinished_status = PCCL_EXIT_UNFINISHED;
    bool quiet = false, share = false;
    std::vector<std::string> command, settings;
    std::vector<std::string> typed;  ///< the command with the variables before it
};

milliseconds duration(const std::string &text) {
    return std::chrono::duration_cast<milliseconds>(pccl::parse_duration(text).value_or(Duration{}));
}
std::string text_of(Clock::duration time) {
    const auto whole = std::chrono::duration_cast<Duration>(time);
    return pccl::to_string(whole < seconds(1) ? whole : std::chrono::duration_cast<seconds>(whole));
}

int shell_status(int status) { return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status); }

volatile std::sig_atomic_t ends = 0, interrupts = 0;

class Runner {
public:
    Runner(const Options &options, std::optional<Host> &host)
        : options_(options), host_(host), python_(leave_file_.folder() + "/python"),
          notice_(options.notice, duration(options.notice_every), options.given_grace) {
        if (options.share) python_.share(options.settings, options.typed);
        if (options.share || starts_launcher(options.command)) python_.put_on_path();
        leave_file_.offer_unfinished_status(options.unfinished_status);
    }

    int run() {
        int status = supervise();
        if (options_.share && status == 0 && !leaving() && note("attached").empty() && !leave_file_.has_joined()) {
            say("pccl-run",
                "nothing has attached, so this machine has shared no work. --share needs a Trainer of Transformers or "
                "Lightning, in a Python that inherits PYTHONPATH. Another loop needs pccl.torch.Participant");
            status = kExitFailure;
        }
        for (const char *name : {"model", "summary"}) {
            if (!note(name).empty() && !options_.quiet) say("pccl-run", note(name), "info");
        }
        if (host_) await_master(*host_);
        if (!is_unfinished_) return status;
        if (!options_.quiet) say("pccl-run", "the run is unfinished. The same command continues it", "info");
        return options_.unfinished_status;
    }

private:
    std::string note(const char *name) const { return python_.note(name); }
    std::vector<pid_t> of_program() const { return descendants({notice_.pid(), host_ ? host_->keeper() : -1}); }

    /// The end of this process can end a container or a job, and the master with it.
    void await_master(Host &host) {
        host.release();
        for (int looks = 0; looks < 10 && host.serves(); ++looks)
            std::this_thread::sleep_for(kLook);
        if (host.serves() && !options_.quiet)
            say("pccl-run", "the master keeps running until the other machines have ended", "info");
        while (host.serves() && sleep_for(kLook)) {
        }
    }

    int supervise() {
        if (!notice_.can_work()) {
            say("pccl-run", notice_.take_problem());
            return kExitUsage;
        }
        adopt_orphans();
        PassedSignals::install();
        for (int failures = 0, last_failure = 0;;) {
            const Clock::time_point begin = Clock::now();
            const int status = run_once();
            if (leave_file_.has_run_finished()) {
                report(program() + " has nothing left to train, because its run has ended. Before that, it " +
                       describe_status(last_failure));
                return end(last_failure);
            }
            last_failure = status;
            if (const std::string refusal = leave_file_.refusal(); !refusal.empty() && (status != 0 || options_.share)) {
                say("pccl-run", program() + (options_.share ? " cannot share its training: " : " is not restarted: ") + refusal);
                return status == 0 ? kExitFailure : end(status);
            }
            if (interrupts > 0) return end(status);
            if (leave_file_.has_missed_end()) {
                report(program() + " lacks the final model, because the run has ended without this machine");
                return PCCL_EXIT_MISSED_END;
            }
            if (has_left(status) || status == 0 || leaving()) {
                is_unfinished_ = has_left(status);
                return end(status);
            }
            if (const std::uint64_t peer = leave_file_.take_kept_out()) {
                leave_file_.note_restart();
                if (await_operator(peer)) continue;
                return end(status);
            }
            const Clock::duration ran = Clock::now() - begin;
            failures = ran >= kSettled ? 1 : failures + 1;
            const std::string what = program() + " " + describe_status(status) + " after " + text_of(ran);
            if (failures >= options_.failures || could_not_start(status) || PassedSignals::end_job()) {
                if (could_not_start(status))
                    say("pccl-run",
                        options_.command.front() + ", or a program that it needs, is not found or cannot be executed");
                report(what + ", and is not started again");
                return end(status);
            }
            leave_file_.note_restart();
            const milliseconds delay = delay_after(failures);
            report(what + ", and starts again in " + text_of(delay));
            if (sleep_for(delay)) continue;
            report(program() + " is not started again, because a signal or a notice has come");
            is_unfinished_ = ends > 0 || notice_.given();
            return end(status);
        }
    }

    std::string program() const { return std::filesystem::path(options_.command.front()).filename().string(); }
    bool leaving() const { return leaves_at_.has_value(); }

    /// Whether the program has left an unfinished run. A launcher such as torchrun replaces its workers' status by its own.
    bool has_left(int status) const {
        const int code = shell_status(status);
        if (code == PCCL_EXIT_UNFINISHED || (code != 0 && code == options_.unfinished_status)) return true;
        const bool is_asked = leaving() || ends > 0;
        if (is_asked && status != 0) return true;  // also after the end of a run, because an export or another stage follows
        return leave_file_.is_unfinished(is_asked);
    }

    milliseconds delay_after(int failures) const {
        return std::min(duration(options_.longest_delay), duration(options_.delay) * (1 << std::min(failures - 1, 20)));
    }

    /// False: a signal or a notice has ended the wait.
    bool sleep_for(milliseconds time) {
        for (const auto end = Clock::now() + time; Clock::now() < end;) {
            if (ends > 0 || interrupts > 0 || PassedSignals::end_job() || noticed()) return false;
            ::usleep(50'000);
        }
        return true;
    }

    /// False: the run has finished, or a signal or a notice has ended the wait.
    bool await_operator(std::uint64_t peer) {
        report(program() + " waits, because an operator keeps this machine out. `pccl-ctl let-in " + std::to_string(peer) +
               "` starts it again");
        pcclCommConfig_t config;
        if (pcclCommConfigInit(&config) != pcclSuccess) return false;
        config.connect_timeout_ms = kReportLimit_ms;
        KeptOut state = KeptOut::still;
        while (state == KeptOut::still && sleep_for(kAskOperator))
            state = ask_about(peer, config);
        if (state == KeptOut::run_has_finished) report(program() + " is not started again, because its run has finished");
        return state == KeptOut::let_in;
    }

    /// Returns the program's wait status.
    int run_once() {
        python_.forget("left");
        Child child = Child::spawn(options_.command);
        PassedSignals::program_started(child.pid());
        while (!child.wait(kLook)) {
            reap_orphans({child.pid(), notice_.pid()});
            if (interrupts > interrupts_passed_) {
                ++interrupts_passed_;
                // With Ctrl-C the terminal has sent it to the program as well.
                if (::tcgetpgrp(STDIN_FILENO) != ::getpgrp()) child.signal(SIGINT);
            }
            if (grace_is_over()) child.signal(SIGKILL);
        }
        PassedSignals::program_ended(*child.status());
        const int status = await_peer_of_script(*child.status());
        end_orphans();
        return status;
    }

    /// Begins the grace when the program must leave.
    bool grace_is_over() {
        const bool goes_away = noticed();  // also after SIGTERM: a cloud shuts the machine down as it gives notice
        if (goes_away) leave_before(std::min(notice_.deadline(), Clock::now() + duration(options_.grace)));
        if (!leaving() && (ends > 0 || goes_away))
            leave(ends > 0 ? "pccl-run has received SIGTERM" : "this machine will go away");
        return leaves_at_ && (ends > 1 || Clock::now() - *leaves_at_ >= duration(options_.grace));
    }

    /// A SIGTERM to all processes ends a script at once, by itself or through a trap. The peer that it has started still gets the
    /// grace, and its status counts.
    int await_peer_of_script(int status) {
        if (shell_status(status) != 128 + SIGTERM) return status;
        if (ends == 0) std::this_thread::sleep_for(kLook);  // this process can be the last to receive the signal
        while (!grace_is_over() && leaving() && !of_program().empty()) {
            std::this_thread::sleep_for(kLookForOrphans);
            status = reap_orphans({notice_.pid()}).value_or(status);
        }
        return status;
    }

    void end_orphans() {
        const Clock::time_point kill_at = Clock::now() + (grace_is_over() ? seconds(0) : kOrphanGrace);
        for (const pid_t pid : of_program())
            ::kill(pid, SIGTERM);
        // A process can wait in a driver for ever, and another user's cannot be killed.
        for (auto left = of_program(); !left.empty() && Clock::now() < kill_at + kOrphanGrace; left = of_program()) {
            for (const pid_t pid : Clock::now() >= kill_at ? left : std::vector<pid_t>())
                ::kill(pid, SIGKILL);
            std::this_thread::sleep_for(kLookForOrphans);
            noticed();
            reap_orphans({notice_.pid()});
        }
    }

    bool noticed() {
        const bool given = notice_.given();
        if (const std::string problem = notice_.take_problem(); !problem.empty()) report(problem);
        return given;
    }

    void leave_before(Clock::time_point deadline) {
        if (deadline >= deadline_) return;
        deadline_ = deadline;
        const Clock::duration left = std::max(deadline - Clock::now(), Clock::duration::zero());
        leave_file_.write(left - std::min<Clock::duration>(left / 3, kTimeToEnd), left);
    }

    void leave(const std::string &why) {
        leaves_at_ = Clock::now();
        leave_before(*leaves_at_ + duration(options_.grace));
        report(program() + " is asked to leave the run, because " + why);
    }

    int end(int status) {
        if (leaving())
            report(program() + " " + describe_status(status) + ", " + text_of(Clock::now() - *leaves_at_) +
                   " after it was asked to leave");
        return shell_status(status);
    }

    /// To standard error and to the events of the run. The run may have no master just now.
    void report(const std::string &what) const {
        if (!options_.quiet) say("pccl-run", what, "info");
        pcclCommConfig_t config;
        if (pcclCommConfigInit(&config) != pcclSuccess) return;
        config.connect_timeout_ms = kReportLimit_ms;
        if (pcclReportEvent(&config, pccl::printable(what).substr(0, 1000).c_str()) != pcclSuccess && !options_.quiet)
            say("pccl-run", std::string("the master has not received this: ") + pcclGetLastError(), "warn");
    }

    const Options &options_;
    std::optional<Host> &host_;
    LeaveFile leave_file_;
    PythonFolder python_;
    std::optional<Clock::time_point> leaves_at_;
    Clock::time_point deadline_ = Clock::time_point::max();  ///< of the program
    Notice notice_;
    int interrupts_passed_ = 0;
    bool is_unfinished_ = false;
};

void handle(int number, void (*handler)(int)) {
    struct sigaction action {};
    action.sa_handler = handler;
    ::sigaction(number, &action, nullptr);
}

}  // namespace

int main(int argc, char **argv) {
    CommandLine command_line(argc, argv);
    Options options;
    CLI::App app{"Starts a program as a peer of a run, and starts it again if it fails.", "pccl-run"};
    const auto check = [](const std::string &text) { return check_duration_up_to(text, std::chrono::hours(24 * 365)); };
    app.add_option("--master", options.master, "join string of the run; default: PCCL_MASTER, or a master on this machine")
        ->type_name("MASTER");
    app.add_option("--token-file", options.token_file, "file with the join string")->type_name("FILE")->excludes("--master");
    app.add_flag("--host", options.host, "start the master on this machine; --host=HOST:PORT names the address that others reach")
        ->excludes("--master", "--token-file");
    app.add_flag("--share", options.share, "each Trainer of Transformers or Lightning shares its epochs, saves and resumes");
    app.add_option("--set", options.settings, "a setting of the callback of --share; can be repeated")
        ->type_name("NAME=VALUE")
        ->allow_extra_args(false)
        ->transform(CLI::Validator(normalize_setting, ""))
        ->needs("--share");
    app.add_option("--failures", options.failures,
                   "give up after this number of failures in a row, none a minute after its start")
        ->check(CLI::Range(1, 1'000'000))
        ->capture_default_str();
    app.add_option("--delay", options.delay, "wait before the first new start")
        ->type_name("TIME")
        ->check(check)
        ->capture_default_str();
    app.add_option("--longest-delay", options.longest_delay, "longest wait")
        ->type_name("TIME")
        ->check(check)
        ->capture_default_str();
    app.add_option("--grace", options.grace, "time to leave the run before the program is ended")
        ->type_name("TIME")
        ->check(check)
        ->capture_default_str();
    app.add_option("--notice", options.notice,
                   "aws, azure or gcp; or a shell command that succeeds when this machine will go away")
        ->type_name("COMMAND");
    app.add_option("--notice-every", options.notice_every, "how often it is asked")
        ->type_name("TIME")
        ->check(check)
        ->capture_default_str();
    app.add_option("--unfinished-status", options.unfinished_status, "the exit status if the program has left an unfinished run")
        ->type_name("N")
        ->check(CLI::Range(0, 255))
        ->capture_default_str();
    app.add_flag("--quiet", options.quiet, "print nothing; the run still has the events");
    app.footer(kHelp);
    app.prefix_command();
    if (const auto status = command_line.parse(app)) return *status;
    if (const std::size_t rest = app.remaining().size(), at = command_line.words().size() - rest;
        rest != 0 && command_line.words()[at - 1] == "--host" && is_plain_address(command_line.words()[at])) {
        command_line.attach_value(at);
        if (const auto status = command_line.parse(app)) return *status;
    }
    if (app.count("--grace") != 0) options.given_grace = std::chrono::ceil<seconds>(duration(options.grace));
    options.typed = app.remaining();
    if (!options.typed.empty() && options.typed.front() == "--") options.typed.erase(options.typed.begin());
    options.command = export_variables(options.typed);
    if (options.command.empty() || options.command.front().starts_with('-')) {
        say("pccl-run", options.command.empty() ? "name the program to start, for example: pccl-run python train.py"
                                                : "unknown option " + options.command.front() + ". See pccl-run --help");
        return kExitUsage;
    }
    if (app.count("--host") != 0 && !can_be_found(options.command.front())) {  // before it prints a line for other machines
        say("pccl-run", "the program " + options.command.front() + " is not found. For a host's name, write --host=NAME");
        return kExitNotFound;
    }
    if (pccl::tls::is_join_string(options.master)) {
        if (const auto parsed = pccl::tls::parse_join_string(options.master); !parsed) {
            say("pccl-run", "--master is damaged: " + parsed.error().what);
            return kExitUsage;
        }
    }
    if (!options.master.empty()) ::setenv("PCCL_MASTER", options.master.c_str(), 1);
    if (!options.token_file.empty()) {
        ::unsetenv("PCCL_MASTER");  // it would come first
        ::setenv("PCCL_MASTER_FILE", std::filesystem::absolute(options.token_file).c_str(), 1);
    }
    try {
        std::optional<Host> host;
        if (app.count("--host") != 0) {
            std::vector<std::string> words(options.share ? 1 : 0, "--share");
            for (const std::string &setting : options.settings)
                words.insert(words.end(), {"--set", setting});
            host.emplace(options.host == "true" ? "" : options.host).announce(words, options.typed);
        }
        handle(SIGTERM, [](int) { ends = ends + 1; });
        handle(SIGINT, [](int) { interrupts = interrupts + 1; });
        if (pcclInit() != pcclSuccess) throw std::runtime_error(pcclGetLastError());
        return Runner(options, host).run();
    } catch (const std::exception &error) {
        say("pccl-run", error.what());
        return kExitFailure;
    }
}
