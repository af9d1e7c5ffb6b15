// See master_host.h.
#include "master_host.h"

#include <fcntl.h>
#include <netdb.h>
#include <spawn.h>
#include <sys/socket.h>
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
    std::string program;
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
    std::string program = host.program;
    char *const arguments[] = {program.data(), nullptr};
    pid_t child = 0;
    const int error = posix_spawn(&child, program.c_str(), &files, &attributes, arguments, environ);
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

void set_master_program(std::string path) {
    const std::lock_guard lock(host().mutex);
    host().program = std::move(path);
}

std::string address_towards(const std::string &host) {
    addrinfo hints{}, *found = nullptr;
    hints.ai_socktype = SOCK_DGRAM;
    if (host.empty() || ::getaddrinfo(host.c_str(), "9", &hints, &found) != 0) return "";
    std::string address;
    for (const addrinfo *one = found; one && address.empty(); one = one->ai_next) {
        const int probe = ::socket(one->ai_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
        sockaddr_storage own{};
        socklen_t length = sizeof own;
        char text[NI_MAXHOST] = "";
        // Nothing is sent: the system only chooses the interface.
        if (probe >= 0 && ::connect(probe, one->ai_addr, one->ai_addrlen) == 0 &&
            ::getsockname(probe, reinterpret_cast<sockaddr *>(&own), &length) == 0 &&
            ::getnameinfo(reinterpret_cast<sockaddr *>(&own), length, text, sizeof text, nullptr, 0, NI_NUMERICHOST) == 0)
            address = text;
        if (probe >= 0) ::close(probe);
    }
    ::freeaddrinfo(found);
    return address.starts_with("127.") || address == "::1" ? "" : address;
}

std::string host_master(const std::string &address) {
    Host &process = host();
    const std::lock_guard lock(process.mutex);
    if (process.owner == ::getpid() && ::waitpid(process.child, nullptr, WNOHANG) != 0) {  // it was killed
        ::close(process.requests);
        ::close(process.answers);
        process.owner = 0;
    }
    if (process.owner != ::getpid()) start(process);
    std::string answer;
    const std::string request = address + "\n";
    if (::write(process.requests, request.data(), request.size()) != static_cast<ssize_t>(request.size()))
        fail(std::strerror(errno));
    for (char c = 0; c != '\n';) {
        const ssize_t got = ::read(process.answers, &c, 1);
        if (got < 0 && errno == EINTR) continue;
        if (got <= 0) {
            process.owner = 0;
            fail("it ended. Its errors are on standard error");
        }
        if (c != '\n') answer += c;
    }
    if (answer.empty()) fail("its errors are on standard error");
    return answer;
}

}  // namespace pccl_torch
