// See descendants.h.
#include "run/descendants.h"

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <map>
#include <sstream>

#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/read_file.h"

namespace pccl::tools {

void adopt_orphans() { ::prctl(PR_SET_CHILD_SUBREAPER, 1); }

std::vector<pid_t> descendants(const std::vector<pid_t> &except) {
    std::multimap<pid_t, pid_t> children;
    std::error_code none;
    for (const auto &entry : std::filesystem::directory_iterator("/proc", none)) {
        if (std::isdigit(static_cast<unsigned char>(entry.path().filename().string().front())) == 0) continue;
        const std::string stat = read_file(entry.path() / "stat");  // "pid (any name) state parent ..."
        std::istringstream fields(stat.substr(0, stat.find(' ')) + stat.substr(stat.rfind(')') + 1));
        pid_t pid = 0, parent = 0;
        char state = 0;
        if (fields >> pid >> state >> parent && std::ranges::count(except, pid) == 0) children.emplace(parent, pid);
    }
    std::vector<pid_t> all{::getpid()};
    for (std::size_t next = 0; next < all.size(); ++next) {
        while (const auto child = children.extract(all[next]))
            all.push_back(child.mapped());
    }
    all.erase(all.begin());
    return all;
}

std::optional<int> reap_orphans(const std::vector<pid_t> &known) {
    for (std::optional<int> last;;) {
        siginfo_t ended{};
        int status = 0;
        if (::waitid(P_ALL, 0, &ended, WEXITED | WNOHANG | WNOWAIT) != 0 || ended.si_pid == 0) return last;
        if (std::ranges::find(known, ended.si_pid) != known.end() || ::waitpid(ended.si_pid, &status, 0) < 0) return last;
        last = status;
    }
}

}  // namespace pccl::tools
