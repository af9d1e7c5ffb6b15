"""The backend "pccl" in Python, for machines that cannot build ../_backend. It needs PyTorch 2.14 or newer.

It has the names of that module. It must make the same calls of the library with the same tags, because one group can have ranks of both kinds.
"""

from .backend import ProcessGroupOptions, ProcessGroupPCCL, shut_down_all
from .process_group import complete

__all__ = ["ProcessGroupOptions", "ProcessGroupPCCL", "complete", "shut_down_all"]
