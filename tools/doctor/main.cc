// pccl-doctor: checks a machine before a run, and the paths between several.
#include <cstdio>
#include <stdexcept>
#include <string>

#include <unistd.h>

#include <CLI/CLI.hpp>

#include "common/command_line.h"
#include "common/say.h"
#include "doctor/checks.h"
#include "doctor/gpu.h"
#include "doctor/links.h"
#include "tls/sodium.h"

namespace {

using namespace pccl::doctor;

constexpr const char *kHelp = R"(
Without --machines it checks this machine and the way to the master. With it, start it on each machine at about the same time, before
the trainers: it connects them as a run would, and measures the paths.

Examples:
  pccl-doctor                                            this machine, and the master of PCCL_MASTER
  pccl-doctor --master pccl://10.0.0.1:48148/K1... --machines 3

Exit status: 0 nothing will stop a run, 1 something will, 64 for an error in the command line.
)";

bool prints_colours() { return ::isatty(STDOUT_FILENO) && !std::getenv("NO_COLOR"); }

void print(const Finding &finding) {
    static constexpr const char *kGrades[] = {"good", "warning", "PROBLEM"}, *kCodes[] = {"\033[32m", "\033[33m", "\033[31m"};
    const auto grade = static_cast<std::size_t>(finding.grade);
    const bool colours = prints_colours();
    std::printf("%s%-8s%s %-11s %s\n", colours ? kCodes[grade] : "", kGrades[grade], colours ? "\033[0m" : "",
                finding.about.c_str(), pccl::printable(finding.found).c_str());
    if (!finding.remedy.empty()) std::printf("%21s-> %s\n", "", finding.remedy.c_str());
    std::fflush(stdout);
}

/// Prints the findings. Returns whether one of them will stop a run.
bool print_all(const std::vector<Finding> &findings) {
    bool bad = false;
    for (const Finding &finding : findings) {
        print(finding);
        bad = bad || finding.grade == Grade::bad;
    }
    return bad;
}

}  // namespace

int main(int argc, char **argv) {
    std::string master, token_file;
    int machines = 0, limit_s = 60;
    CLI::App app{"Checks what stops or slows runs most often, and prints what to change.", "pccl-doctor"};
    app.add_option("--master", master, "join string of the run; default: PCCL_MASTER, or a master on this machine")
        ->type_name("MASTER");
    app.add_option("--token-file", token_file, "file with the join string")->type_name("FILE");
    app.add_option("--machines", machines, "number of machines on which this program runs now")->check(CLI::Range(2, 64));
    app.add_option("--limit", limit_s, "seconds to wait for the other machines")
        ->check(CLI::Range(1, 3600))
        ->capture_default_str();
    app.footer(kHelp);
    if (const auto status = pccl::tools::CommandLine(argc, argv).parse(app)) return *status;
    try {
        if (pcclInit() != pcclSuccess) throw std::runtime_error(pcclGetLastError());
        pcclCommConfig_t config;
        static_cast<void>(pcclCommConfigInit(&config));
        if (!master.empty()) config.master_address = master.c_str();
        if (!token_file.empty()) config.token_file = token_file.c_str();
        bool bad = print_all(check_machine(config, pccl::tls::why_no_aegis()));
        const std::vector<Finding> of_gpus = check_gpus();
        bad = print_all(of_gpus) || bad;
        nlohmann::json status;
        bad = print_all(check_master(config, status)) || bad;
        if (machines > 0 && !status.is_null())
            bad = print_all(check_links(config, status, machines, std::chrono::seconds(limit_s))) || bad;
        if (!of_gpus.empty())
            std::printf("\nFor a bug report about a GPU, paste these lines:\n\n%s", report_of_gpus(of_gpus).c_str());
        return bad ? 1 : 0;
    } catch (const std::exception &error) {
        pccl::tools::say("pccl-doctor", error.what());
        return 1;
    }
}
