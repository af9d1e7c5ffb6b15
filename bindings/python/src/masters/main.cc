// The master of a job's process groups. It is a process of its own, so that the groups outlive the rank that started it.
#include <pccl/extend.h>

#include <cstdio>

int main() {
    if (pcclServeProcessGroups() == pcclSuccess) return 0;
    std::fprintf(stderr, "pccl: cannot start a master: %s\n", pcclGetLastError());
    return 1;
}
