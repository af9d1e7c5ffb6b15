"""A program's tensors, optimizers, master weights and further state, and their encoding."""
