"""Supports the "pccl" backend of torch.distributed: its name, the cache of its build, and the replacement of a broken group."""
