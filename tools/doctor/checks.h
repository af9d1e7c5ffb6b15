// The checks of pccl-doctor that need no other machine: they read the settings of this one, and ask the master.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include <pccl/pccl.h>

#include <nlohmann/json.hpp>

namespace pccl::doctor {

enum class Grade { good, warning, bad };

struct Finding {
    Grade grade;
    std::string about;   ///< one or two words, for example "file limit"
    std::string found;   ///< a sentence
    std::string remedy;  ///< what to do; "" if good
};

/// Host name, ports, TCP settings, limits, shared memory and ciphers. `why_no_aegis` is "" if links can use AEGIS records.
std::vector<Finding> check_machine(const pcclCommConfig_t &config, const std::string &why_no_aegis);

/// Asks the master for the status of its run, which then is in `status`. It is null if no master answers.
std::vector<Finding> check_master(const pcclCommConfig_t &config, nlohmann::json &status);

/// `openssl`: its major and minor version. `cpu_flags`: the line of /proc/cpuinfo.
Finding check_cipher(std::pair<unsigned, unsigned> openssl, const std::string &cpu_flags);
/// Compares the master's release with this one.
Finding check_version(const std::string &master, const std::string &own);
/// Compares the master's clock with this one, in seconds.
Finding check_clock(double difference);

}  // namespace pccl::doctor
