// Samples the memory, threads and descriptors of a process, and decides whether any of them grows.
#pragma once

#include <string>
#include <sys/types.h>
#include <vector>

namespace pccl::churn {

struct Usage {
    /// Resident memory that is not backed by a file, including shared memory.
    long memory_kib = 0;
    long threads = 0;
    long descriptors = 0;
};

/// The samples of one process, which the caller takes at equal intervals.
class UsageHistory {
public:
    /// Reads /proc. A process that has ended adds no sample.
    void sample(pid_t process);
    void add(const Usage &usage) { samples_.push_back(usage); }
    void clear() { samples_.clear(); }

    /// The median of each value in a quarter of the samples, from 0 to 3.
    Usage median_of_quarter(int quarter) const;

    /// Names the values whose median is higher in the last quarter than in the second one. The first quarter does not count,
    /// because pools and bounded histories fill in it.
    std::vector<std::string> growing() const;

    /// A table with one row for each value and one column for each quarter.
    std::string table(const std::string &process_name) const;

private:
    std::vector<Usage> samples_;
};

}  // namespace pccl::churn
