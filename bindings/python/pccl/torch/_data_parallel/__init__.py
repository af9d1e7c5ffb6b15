"""Implements the DDP and FSDP hooks and `sync_training`, for runs that average gradients in every step."""
