"""Support for the backend of torch.distributed: its name, the cache of its build, and the successor of a broken group."""
