// The log behind base/log.h. spdlog formats, and StderrSink writes: if standard error is closed or its reader is gone, a log line
// must neither fail the library nor end the process with SIGPIPE.
#define SPDLOG_LEVEL_NAMES                                                                                                       \
    { "trace", "debug", "info", "warn", "error", "fatal", "off" }

#include "base/log_receiver.h"

#include <array>
#include <atomic>
#include <cerrno>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <memory>
#include <mutex>
#include <optional>
#include <string>

#include <spdlog/logger.h>
#include <spdlog/pattern_formatter.h>
#include <spdlog/sinks/base_sink.h>

#include "base/clean_text.h"
#include "base/log_queue.h"
#include "base/variables.h"
#include "system/process.h"

namespace pccl {
namespace {

constexpr std::size_t kMaxMessage = 2048;
constexpr std::array<std::string_view, 6> kNames{"DEBUG", "INFO", "WARN", "ERROR", "FATAL", "OFF"};

std::atomic<LogQueue *> log_queue{nullptr};

/// One write per line, so that lines of several processes on one terminal do not mix. Lines that cannot be written are lost.
class StderrSink final : public spdlog::sinks::base_sink<std::mutex> {
    void sink_it_(const spdlog::details::log_msg &message) override {
        spdlog::memory_buf_t line;
        if (lost_ != 0) {
            const std::string text = std::to_string(lost_) + " lines are lost, because standard error took no output";
            formatter_->format({message.logger_name, spdlog::level::warn, text}, line);
        }
        formatter_->format(message, line);
        if (LogQueue *const queue = log_queue)
            lost_ = queue->write({line.data(), line.size()}) ? 0 : lost_ + 1;
        else
            sys::write_to_stderr({line.data(), line.size()});
    }
    void flush_() override {}

    std::size_t lost_ = 0;
};

spdlog::level::level_enum to_spdlog(LogLevel level) {
    switch (level) {
    case LogLevel::debug: return spdlog::level::debug;
    case LogLevel::info: return spdlog::level::info;
    case LogLevel::warn: return spdlog::level::warn;
    case LogLevel::error: return spdlog::level::err;
    case LogLevel::fatal: return spdlog::level::critical;
    case LogLevel::off: break;
    }
    return spdlog::level::off;
}

/// PCCL_LOG_FORMAT=json: one JSON object per line.
bool json_format() {
    static const bool json = word_variable("PCCL_LOG_FORMAT") == "json";
    return json;
}

/// Never destroyed: threads may log while the process exits.
spdlog::logger &logger() {
    static spdlog::logger &instance = [&]() -> spdlog::logger & {
        auto &made = *new spdlog::logger("pccl", std::make_shared<StderrSink>());
        made.set_pattern(json_format() ? R"({"time":"%Y-%m-%dT%H:%M:%S.%e%z","process":%P,"level":"%l","text":"%v"})"
                                       : "[pccl] %H:%M:%S.%e %l: %v");
        made.set_level(spdlog::level::trace);
        made.set_error_handler([](const std::string &) {});
        return made;
    }();
    return instance;
}

/// The receiver of set_log_receiver(). Never destroyed, as the logger.
struct Receiver {
    std::mutex mutex;
    LogReceiver receive = nullptr;
    void *context = nullptr;
};
Receiver &receiver() {
    static Receiver &instance = *new Receiver;
    return instance;
}

/// False: there is no receiver.
bool pass_on(LogLevel level, std::string_view message) {
    Receiver &to = receiver();
    const std::lock_guard lock(to.mutex);
    if (!to.receive) return false;
    to.receive(10 * (static_cast<int>(level) + 1), std::string(message).c_str(), to.context);
    return true;
}

/// Control characters have been replaced already.
std::string escaped(std::string_view message) {
    std::string text;
    for (const char c : message) {
        if (c == '"' || c == '\\') text += '\\';
        text += c;
    }
    return text;
}

void write_line(LogLevel level, std::string_view message) {
    const int saved_errno = errno;
    try {
        const std::string line = printable(std::string(message));
        if (!pass_on(level, line)) {
            const std::string text = json_format() ? escaped(line) : line;
            logger().log(to_spdlog(level), spdlog::string_view_t(text.data(), text.size()));
        }
    } catch (...) {  // out of memory: the message is lost
    }
    errno = saved_errno;
}

std::optional<LogLevel> level_named(std::string_view name) {
    const auto upper = [](char c) { return c >= 'a' && c <= 'z' ? static_cast<char>(c - 'a' + 'A') : c; };
    for (std::size_t level = 0; level < kNames.size(); ++level) {
        bool equal = name.size() == kNames[level].size();
        for (std::size_t i = 0; equal && i < name.size(); ++i)
            equal = upper(name[i]) == kNames[level][i];
        if (equal) return static_cast<LogLevel>(level);
    }
    return std::nullopt;
}

LogLevel level_of_environment() {
    if (const std::string format = word_variable("PCCL_LOG_FORMAT"); !format.empty() && format != "json" && format != "text")
        write_line(LogLevel::warn, unknown_value("PCCL_LOG_FORMAT") + ". Set json or text. The format is text");
    const std::string name = log_level_variable();
    if (name.empty()) return LogLevel::warn;
    if (const auto level = level_named(name)) return *level;
    write_line(LogLevel::warn,
               unknown_value("PCCL_LOG_LEVEL") + ", which is not one of DEBUG, INFO, WARN, ERROR, FATAL, OFF. The level is WARN");
    return LogLevel::warn;
}

std::atomic<LogLevel> &threshold() {
    static std::atomic<LogLevel> level{level_of_environment()};
    return level;
}

}  // namespace

void log_in_background() {
    static auto *const queue = new LogQueue;
    log_queue = queue;
}

void set_log_receiver(LogReceiver receive, void *context) {
    Receiver &to = receiver();
    const std::lock_guard lock(to.mutex);
    to.receive = receive;
    to.context = context;
}

bool set_log_level(std::string_view name) {
    const auto level = level_named(name);
    if (level) set_log_level(*level);
    return level.has_value();
}

void set_log_level(LogLevel level) { threshold().store(level, std::memory_order_relaxed); }

bool log_enabled(LogLevel level) { return level != LogLevel::off && level >= threshold().load(std::memory_order_relaxed); }

void log(LogLevel level, const char *format, ...) {
    if (!log_enabled(level)) return;
    std::array<char, kMaxMessage> text;
    va_list arguments;
    va_start(arguments, format);
    const int wanted = std::vsnprintf(text.data(), text.size(), format, arguments);
    va_end(arguments);
    if (wanted < 0) return;
    std::size_t length = static_cast<std::size_t>(wanted);
    if (length >= text.size()) {
        length = text.size() - 1;
        for (std::size_t i = 1; i <= 3; ++i)
            text[length - i] = '.';
    }
    write_line(level, {text.data(), length});
}

}  // namespace pccl
