// See tls/private_file.h.
#include "tls/private_file.h"

#include <cerrno>
#include <cstring>
#include <filesystem>

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/fd.h"

namespace pccl::tls {

namespace {

namespace fs = std::filesystem;

Error refused(const std::string &path, const std::string &what) { return {pcclInvalidArgument, path + ": " + what}; }
Error system_error(const std::string &what, const std::string &path) {
    return {pcclInternalError, "cannot " + what + " " + path + ": " + std::strerror(errno)};
}

/// Kubernetes gives the group of a pod (fsGroup) access to all of a volume at each mount, and marks its folders with S_ISGID.
bool was_opened_to_group(const std::string &path, const struct stat &status) {
    struct stat folder {};
    const std::string parent = fs::path(path).parent_path().string();
    return (status.st_mode & 07) == 0 && ::stat(parent.empty() ? "." : parent.c_str(), &folder) == 0 &&
           (folder.st_mode & S_ISGID) != 0;
}

/// The secrets that Kubernetes and Docker mount into a container have modes such as 0644, which nobody can change there.
bool is_on_read_only_mount(const std::string &path) {
    struct statvfs mount {};
    return ::statvfs(path.c_str(), &mount) == 0 && (mount.f_flag & ST_RDONLY) != 0;
}

/// The reason for which a file or folder is not private; "": it is.
std::string not_private(const std::string &path, const struct stat &status, const char *mode) {
    if (status.st_uid != ::geteuid() && status.st_uid != 0)
        return "belongs to the user with the number " + std::to_string(status.st_uid) + ". Remove it or change its owner";
    if ((status.st_mode & 077) == 0 || is_on_read_only_mount(path)) return "";
    if (was_opened_to_group(path, status) && ::chmod(path.c_str(), status.st_mode & 07700) == 0) return "";
    return std::string("other users can access it. Run chmod ") + mode + " on it";
}

bool write_all(int file, const std::string &content) {
    for (std::size_t written = 0; written < content.size();) {
        const ssize_t put = ::write(file, content.data() + written, content.size() - written);
        if (put < 0 && errno == EINTR) continue;
        if (put < 0) return false;
        written += static_cast<std::size_t>(put);
    }
    return true;
}

/// The rename is durable when the folder is on disk. A file system without this is not an error.
void sync_folder(const std::string &path) {
    const std::string parent = fs::path(path).parent_path().string();
    const Fd folder(::open(parent.empty() ? "." : parent.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (folder) static_cast<void>(::fsync(folder.get()));
}

}  // namespace

Status make_private_folder(const std::string &path) {
    if (path.empty()) return Error{pcclInvalidArgument, "a folder needs a name"};
    std::error_code error;
    if (const auto parent = fs::path(path).parent_path(); !parent.empty()) fs::create_directories(parent, error);
    if (error) return Error{pcclInternalError, "cannot create the folder of " + path + ": " + error.message()};
    if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return system_error("create the folder", path);
    struct stat status {};
    if (::stat(path.c_str(), &status) != 0) return system_error("use the folder", path);
    if (!S_ISDIR(status.st_mode)) return refused(path, "is not a folder. Remove it");
    if (const auto why = not_private(path, status, "700"); !why.empty()) return refused(path, why);
    return {};
}

Status check_private(const std::string &path) {
    struct stat status {};
    if (::stat(path.c_str(), &status) != 0) return system_error("use", path);
    const auto why = not_private(path, status, "600");
    return why.empty() ? Status() : refused(path, why);
}

Status write_private_file(const std::string &path, const std::string &content) {
    std::string temporary = path + ".XXXXXX";
    Fd file(::mkostemp(temporary.data(), O_CLOEXEC));  // with mode 0600
    if (!file) return system_error("create", path);
    const bool written = write_all(file.get(), content) && ::fsync(file.get()) == 0;
    if (!written || ::rename(temporary.c_str(), path.c_str()) != 0) {
        const Error failure = system_error("write", path);
        ::unlink(temporary.c_str());
        return failure;
    }
    sync_folder(path);
    return {};
}

Result<std::optional<std::string>> read_private_file(const std::string &path, std::size_t limit) {
    // Without O_NONBLOCK, opening a named pipe waits for its other end.
    const Fd file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY));
    if (!file && (errno == ENOENT || errno == ENOTDIR)) return std::optional<std::string>();
    struct stat status {};
    if (!file || ::fstat(file.get(), &status) != 0) {
        return Error{errno == EACCES ? pcclInvalidArgument : pcclInternalError,
                     "cannot read " + path + ": " + std::strerror(errno)};
    }
    if (!S_ISREG(status.st_mode)) return refused(path, "is not a regular file");
    if (const auto why = not_private(path, status, "600"); !why.empty()) return refused(path, why);
    std::string content;
    char part[4096];
    for (;;) {
        const ssize_t got = ::read(file.get(), part, sizeof part);
        if (got < 0 && errno == EINTR) continue;
        if (got < 0) return system_error("read", path);
        if (got == 0) return std::optional(std::move(content));
        content.append(part, static_cast<std::size_t>(got));
        if (content.size() > limit) return refused(path, "is longer than " + std::to_string(limit) + " bytes");
    }
}

}  // namespace pccl::tls
