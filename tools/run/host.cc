// See host.h.
#include "run/host.h"

#include <pccl/master.h>

#include <array>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <regex>
#include <thread>

#include <fcntl.h>
#include <netdb.h>
#include <sys/file.h>
#include <unistd.h>

#include <nlohmann/json.hpp>

#include "base/read_file.h"
#include "base/state_folder.h"
#include "common/child.h"
#include "common/say.h"
#include "common/secret_output.h"
#include "run/typed.h"
#include "status/keep_text.h"
#include "system/files.h"

namespace pccl::tools {
namespace {

constexpr std::chrono::milliseconds kHostLook{200};
/// For machines that restart, if the run is unfinished and they have trained without the launcher.
constexpr std::chrono::minutes kLinger{2};

/// Not valid: another process has the lock.
Fd locked(const std::string &path) {
    Fd file(::open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
    if (file && ::flock(file.get(), LOCK_EX | LOCK_NB) == 0) return file;
    if (errno == EWOULDBLOCK) return Fd();
    throw std::runtime_error("--host cannot lock " + path + ": " + std::strerror(errno) +
                             ". Set XDG_STATE_HOME to a local folder");
}

std::string word_at(const std::string &text, const char *start) {
    const std::size_t at = text.find(start);
    return at == std::string::npos ? "" : text.substr(at, text.find('\n', at) - at);
}

std::string for_shell(const std::vector<std::string> &words) {
    std::string line;
    for (const std::string &word : words) {
        const auto is_plain = [](unsigned char c) { return std::isalnum(c) != 0 || std::strchr("_-+=.,/:@%", c); };
        const bool needs_quotes = word.empty() || !std::ranges::all_of(word, is_plain);
        line += needs_quotes ? " '" + std::regex_replace(word, std::regex("'"), "'\\''") + "'" : " " + word;
    }
    return line;
}

/// The values of the variables before a command can be secrets. The shell of another machine must have its own.
std::string masked_for_shell(const std::vector<std::string> &command) {
    std::string line;
    auto word = command.begin();
    for (; word != command.end() && is_assignment(*word); ++word) {
        const std::string name = word->substr(0, word->find('='));
        line.append(" ").append(name).append("=\"${").append(name).append(":?}\"");
    }
    return line + for_shell({word, command.end()});
}

/// The first address of a join string, as this machine resolves it. "": it does not.
std::string address_in(const std::string &join) {
    std::smatch found;
    addrinfo *list = nullptr;
    if (!std::regex_search(join, found, std::regex(R"(//(?:\[([^\]]+)\]|([^:/]+)))")) ||
        ::getaddrinfo((found[1].str() + found[2].str()).c_str(), nullptr, nullptr, &list) != 0)
        return "";
    std::array<char, NI_MAXHOST> text{};
    ::getnameinfo(list->ai_addr, list->ai_addrlen, text.data(), text.size(), nullptr, 0, NI_NUMERICHOST);
    ::freeaddrinfo(list);
    return text.data();
}

enum class Demand : std::uint8_t { peers, unfinished_run, none };

Demand demand() {
    pcclCommConfig_t config;
    std::string text;
    if (pcclCommConfigInit(&config) != pcclSuccess || pcclReadStatus(&config, pcclStatusRun, 0, &keep_text, &text) != pcclSuccess)
        return Demand::unfinished_run;
    const auto status = nlohmann::json::parse(text);
    if (!status.at("members").empty()) return Demand::peers;
    const auto &trainings = status.at("training");
    return trainings.empty() || trainings.front().at("finished") == true ? Demand::none : Demand::unfinished_run;
}

}  // namespace

Host::Host(const std::string &address) {
    std::smatch parts;
    if (address.size() > 300 || !std::regex_match(address, parts, std::regex(R"((\[.+\]|[\w.-]*)(?::([1-9]\d*))?)")))
        throw std::runtime_error("--host=" + address + " is no address. Write HOST, HOST:PORT or :PORT, with a fixed port");
    const bool is_port = !parts[2].matched && std::regex_match(address, std::regex(R"(\d+)"));
    const bool is_wildcard = std::regex_match(parts[1].str(), std::regex(R"([0.]+|\[[0:]+\])"));
    const std::string host = is_port || is_wildcard ? "" : parts[1] == "localhost" ? "127.0.0.1" : parts[1].str();
    is_loopback_by_choice_ = host == "127.0.0.1";
    const std::string port = parts[2].matched ? parts[2].str() : is_port && !is_wildcard ? address : "48148";
    std::vector<std::string> command{std::filesystem::path(self_path()).replace_filename("pccl-master"), "--relay", "--listen",
                                     (is_loopback_by_choice_ ? host : "") + ":" + port};
    if (!host.empty()) command.insert(command.end(), {"--advertise", host});
    if (state_folder().empty()) throw std::runtime_error("--host needs a folder for the journal. Set HOME or XDG_STATE_HOME");
    std::error_code shown_by_lock;
    if (std::filesystem::create_directories(state_folder(), shown_by_lock))
        std::filesystem::permissions(state_folder(), std::filesystem::perms::owner_all);
    stem_ = state_folder() + "/host-" + port;
    ::setenv("PCCL_MASTER", ("127.0.0.1:" + port).c_str(), 1);
    for (int looks = 0; !(in_use_ = locked(stem_ + ".lock")); std::this_thread::sleep_for(kHostLook / 4)) {
        if (++looks > 100)
            throw std::runtime_error("another pccl-run is the host at port " + port +
                                     ". Leave --host out to join its run, or choose another port with --host=:PORT");
    }
    if (const Fd announcement = locked(stem_ + ".out")) {
        std::filesystem::resize_file(stem_ + ".out", 0);
        std::filesystem::remove(stem_ + ".log");
        if (keeper_ = ::fork(); keeper_ == 0) {
            release();
            keep(command, announcement);
            ::_exit(0);
        }
    }
    for (; (output_ = read_file(stem_ + ".out")).empty(); std::this_thread::sleep_for(kHostLook / 4)) {
        if (!serves())
            throw std::runtime_error(command.front() + " has not started: " + word_at(read_file(stem_ + ".log"), "") +
                                     ". --host=:PORT chooses another port");
    }
    if (const std::string join = word_at(output_, "pccl://"); !join.empty())  // the program can have another home
        ::setenv("PCCL_MASTER", ("pccl://127.0.0.1:" + port + join.substr(join.rfind('/'))).c_str(), 1);
}

bool Host::serves() const { return !locked(stem_ + ".out"); }

void Host::keep(const std::vector<std::string> &command, const Fd &announcement) const {
    ::setsid();
    ::setenv(kPrintJoinString, "1", 1);  // the output goes to a file that only this user can read
    const Fd nothing(::open("/dev/null", O_RDWR | O_CLOEXEC));
    for (const int stream : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO})
        ::dup2(nothing.get(), stream);
    const SpawnOptions options{.capture_stdout = true, .stderr_file = stem_ + ".log"};
    Child master = Child::spawn(command, options);
    std::string output(4096, '\0');
    const ssize_t size = ::read(master.output(), output.data(), output.size());  // the master writes it at once
    if (size <= 0 || ::write(announcement.get(), output.data(), static_cast<std::size_t>(size)) != size) return;
    if (pcclInit() != pcclSuccess) return;
    for (std::chrono::steady_clock::time_point until;;) {
        if (const auto status = master.wait(kHostLook)) {
            if (*status == 0) return;  // somebody has asked it to end
            std::this_thread::sleep_for(std::chrono::seconds(1));
            master = Child::spawn(command, options);
        }
        const Fd unused = locked(stem_ + ".lock");
        if (!unused) continue;
        const Demand now = demand();
        if (now == Demand::peers) until = std::chrono::steady_clock::now() + kLinger;
        if (now != Demand::none && std::chrono::steady_clock::now() < until) continue;
        master.signal(SIGTERM);
        master.wait(std::chrono::seconds(3));
        ::flock(announcement.get(), LOCK_UN);  // before a launcher can get the other lock
        return;
    }
}

void Host::announce(const std::vector<std::string> &options, const std::vector<std::string> &command) const {
    const std::string join = word_at(output_, "pccl://");
    std::string advice_on_secret = "Whoever has the line can read the weights.";
    std::string master = " --master '" + join + "'";
    if (!join.empty() && !may_print_join_string()) {
        const std::string file = stem_ + ".token";
        const Fd token(::open(file.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
        if (!token || !sys::write_all(token.get(), (join + "\n").data(), join.size() + 1))
            throw std::runtime_error("--host cannot write " + file + ". Set XDG_STATE_HOME to a folder with room");
        advice_on_secret = "First copy its token file there, with mode 0600. Whoever has that file can read the weights.";
        master = for_shell({"--token-file", file});
    }
    std::printf("pccl-run: start this on each other machine. %s\n"
                "  pccl-run%s%s%s\npccl-run: the run is shown at %s and the master's log is %s.log\n",
                advice_on_secret.c_str(), for_shell(options).c_str(), master.c_str(), masked_for_shell(command).c_str(),
                word_at(output_, "http://").c_str(), stem_.c_str());
    std::fflush(stdout);
    const std::string advice =
        ". Pass one that they reach as --host=ADDRESS, or use Tailscale or an SSH tunnel (docs/start/share.md)";
    const std::string reached = address_in(join);
    if (is_loopback_by_choice_) return;
    if (reached.starts_with("127.") || reached == "::1")
        say("pccl-run", "other machines cannot reach this address" + advice, "warn");
    else if (std::regex_search(reached, std::regex(R"(^((10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01]))\.|f[c-e]..:))")))
        say("pccl-run", "machines in other networks cannot reach this private address" + advice, "warn");
}

}  // namespace pccl::tools
