"""The backend "pccl" of torch.distributed: its C++ sources, their build, the meeting of ranks, and `reconfigure`."""
