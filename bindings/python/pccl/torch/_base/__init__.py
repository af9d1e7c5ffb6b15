"""Wraps the private names of PyTorch, and has the version checks, device streams and settings. All other folders can import
it."""
