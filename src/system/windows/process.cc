// See process.h. Windows has no signals: the console reports Ctrl-C and its own end.
#include "system/process.h"

#include <atomic>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <mutex>
#include <set>

#include <pthread.h>

#include "system/native.h"

namespace pccl::sys {

namespace {

#define PCCL_ERROR(name) std::pair<int, int>(UV_##name, name)
constexpr std::pair<int, int> kErrors[] = {
    PCCL_ERROR(EACCES), PCCL_ERROR(EADDRINUSE),   PCCL_ERROR(EADDRNOTAVAIL), PCCL_ERROR(EAFNOSUPPORT), PCCL_ERROR(EAGAIN),
    PCCL_ERROR(EBADF),  PCCL_ERROR(EBUSY),        PCCL_ERROR(ECONNABORTED),  PCCL_ERROR(ECONNREFUSED), PCCL_ERROR(ECONNRESET),
    PCCL_ERROR(EEXIST), PCCL_ERROR(EFAULT),       PCCL_ERROR(EHOSTUNREACH),  PCCL_ERROR(EINVAL),       PCCL_ERROR(EISDIR),
    PCCL_ERROR(EMFILE), PCCL_ERROR(ENAMETOOLONG), PCCL_ERROR(ENETUNREACH),   PCCL_ERROR(ENOBUFS),      PCCL_ERROR(ENOENT),
    PCCL_ERROR(ENOMEM), PCCL_ERROR(ENOSPC),       PCCL_ERROR(ENOTCONN),      PCCL_ERROR(ENOTDIR),      PCCL_ERROR(EPERM),
    PCCL_ERROR(EPIPE),  PCCL_ERROR(EPROTO),       PCCL_ERROR(EROFS),         PCCL_ERROR(ETIMEDOUT),    PCCL_ERROR(EXDEV)};
#undef PCCL_ERROR

std::atomic<Request> request{Request::none};

/// MinGW frees the memory of thread_local objects with a key of its own, and can destroy the objects after that (GCC's bug
/// 83562). Keys end in the order of their creation, so this one comes first.
pthread_key_t thread_end;
struct Destructor {
    void (*destroy)(void *);
    void *object;
    Destructor *earlier;
};

[[gnu::constructor(101)]] void create_thread_end() {
    pthread_key_create(&thread_end, [](void *last) {
        for (auto *next = static_cast<Destructor *>(last); next; delete std::exchange(next, next->earlier))
            next->destroy(next->object);
    });
}

}  // namespace

extern "C" int __cxa_thread_atexit(void (*destroy)(void *), void *object, void * /*library*/) noexcept {
    auto *const added =
        new (std::nothrow) Destructor{destroy, object, static_cast<Destructor *>(pthread_getspecific(thread_end))};
    return added ? pthread_setspecific(thread_end, added) : -1;
}

int errno_of(int uv_error) {
    for (const auto &[of_uv, error] : kErrors) {
        if (of_uv == uv_error) return error;
    }
    return EIO;
}

std::string error_text(int error) {
    for (const auto &[of_uv, known] : kErrors) {
        if (known == error && error >= EADDRINUSE) return uv_strerror(of_uv);  // the C library has no text for these
    }
    return std::strerror(error);
}

/// The C library's own copy of the environment is not in UTF-8, and lacks what Python has set.
const char *getenv(const char *name) {
    static auto &mutex = *new std::mutex;
    static auto &values = *new std::set<std::string>;
    std::string value;
    std::size_t size = 256;
    for (int status = UV_ENOBUFS; status != 0; status = uv_os_getenv(name, value.data(), &size)) {
        if (status != UV_ENOBUFS) return nullptr;
        value.resize(size);
    }
    const std::lock_guard lock(mutex);
    return values.emplace(value, 0, size).first->c_str();
}

std::size_t raise_file_limit() { return std::size_t{1} << 24; }

std::tm utc_time(std::time_t time) {
    std::tm parts{};
    ::gmtime_s(&parts, &time);
    return parts;
}

std::tm local_time(std::time_t time) {
    std::tm parts{};
    ::localtime_s(&parts, &time);
    return parts;
}

void write_to_stderr(std::string_view line) {
    DWORD written = 0;
    ::WriteFile(::GetStdHandle(STD_ERROR_HANDLE), line.data(), static_cast<DWORD>(line.size()), &written, nullptr);
}

bool is_terminal(int stream) {
    const HANDLE handle = uv_get_osfhandle(stream);
    DWORD mode = 0;
    if (!::GetConsoleMode(handle, &mode)) return false;
    return stream == 0 || (::SetConsoleMode(handle, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING) && ::SetConsoleOutputCP(CP_UTF8));
}

std::size_t terminal_columns() {
    CONSOLE_SCREEN_BUFFER_INFO screen{};
    return ::GetConsoleScreenBufferInfo(::GetStdHandle(STD_OUTPUT_HANDLE), &screen) ? screen.dwSize.X : 0;
}

void name_thread(const char * /*name*/) {}
Duration thread_time() { return monotonic_now().since_origin; }
void without_signals(const std::function<void()> &body) { body(); }
bool allow_cancelling(bool /*allowed*/) { return false; }
void ignore_signals_of_job() { ::SetConsoleCtrlHandler(nullptr, TRUE); }
void release_standard_error() { static_cast<void>(std::freopen("NUL", "w", stderr)); }
void on_user_signal(void (* /*handler*/)(int)) {}
void watch_termination(const char * /*request_file*/) {}
void accept_termination_only_from(int /*owner*/) {}
bool termination_was_requested() { return false; }

void take_requests(bool /*with_reload*/) {
    const auto note = [](DWORD event) -> BOOL {
        request = event == CTRL_C_EVENT ? Request::interrupt : Request::terminate;
        if (event == CTRL_CLOSE_EVENT) ::Sleep(INFINITE);  // the process would end with this call
        return TRUE;
    };
    ::SetConsoleCtrlHandler(note, TRUE);
}

Request next_request(bool waits) {
    while (waits && request == Request::none)
        ::Sleep(50);
    return request.exchange(Request::none);
}

}  // namespace pccl::sys
