"""Averages gradients in every step: the hooks for DDP and FSDP, and `sync_training`."""
