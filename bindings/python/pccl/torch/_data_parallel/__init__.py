"""Runs that average gradients in every step: the work behind the hooks, and `sync_training`."""
