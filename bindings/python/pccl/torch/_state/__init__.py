"""Handles a program's tensors, optimizers and schedulers, and the forms in which they are sent and stored."""
