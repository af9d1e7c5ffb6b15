"""Keeps a program's learning rate schedulers at the run's step, and scales their rates."""
