// See master_host.h.
#include "master_host.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <mutex>
#include <stdexcept>

extern char **environ;

namespace pccl_torch {

namespace {

struct Host {
    std::mutex mutex;
    std::vector<std::string> command;
    pid_t owner = 0;  ///< the process that started it: a fork starts its own
    pid_t child = 0;
    int requests = -1, answers = -1;
};
Host &host() {
    static auto *const host = new Host;  // never destroyed: the process ends when the other end of its input closes
    return *host;
}

[[noreturn]] void fail(const std::string &why) {
    throw std::runtime_error("cannot start the process that serves the group's master: " + why);
}

void start(Host &host) {
    int in[2], out[2];
    if (::pipe2(in, O_CLOEXEC) != 0 || ::pipe2(out, O_CLOEXEC) != 0) fail(std::strerror(errno));
    posix_spawn_file_actions_t files;
    posix_spawnattr_t attributes;
    posix_spawn_file_actions_init(&files);
    posix_spawn_file_actions_adddup2(&files, in[0], 0);
    posix_spawn_file_actions_adddup2(&files, out[1], 1);
    posix_spawnattr_init(&attributes);
    posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSID);  // Ctrl-C is for the ranks alone
    std::vector<char *> arguments;
    for (std::string &word : host.command)
        arguments.push_back(word.data());
    arguments.push_back(nullptr);
    pid_t child = 0;
    const int error = posix_spawn(&child, arguments[0], &files, &attributes, arguments.data(), environ);
    posix_spawn_file_actions_destroy(&files);
    posix_spawnattr_destroy(&attributes);
    ::close(in[0]);
    ::close(out[1]);
    host.requests = in[1];
    host.answers = out[0];
    if (error != 0) fail(std::strerror(error));
    host.owner = ::getpid();
    host.child = child;
}

}  // namespace

void set_master_command(std::vector<std::string> command) {
    const std::lock_guard lock(host().mutex);
    host().command = std::move(command);
}

std::string host_master(const std::string &store_host) {
    Host &process = host();
    const std::lock_guard lock(process.mutex);
    if (process.owner == ::getpid() && ::waitpid(process.child, nullptr, WNOHANG) != 0) {  // it was killed
        ::close(process.requests);
        ::close(process.answers);
        process.owner = 0;
    }
    if (process.owner != ::getpid()) start(process);
    std::string answer;
    const std::string request = store_host + "\n";
    if (::write(process.requests, request.data(), request.size()) != static_cast<ssize_t>(request.size()))
        fail(std::strerror(errno));
    for (char c = 0; c != '\n' || !answer.starts_with('\0');) {
        const ssize_t got = ::read(process.answers, &c, 1);
        if (got < 0 && errno == EINTR) continue;
        if (got <= 0) {
            process.owner = 0;
            fail("it ended. Its errors are on standard error");
        }
        if (c == '\0') answer.clear();  // an answer begins
        if (c != '\n') answer += c;
    }
    answer.erase(0, 1);
    if (answer.empty()) fail("its errors are on standard error");
    return answer;
}

}  // namespace pccl_torch
