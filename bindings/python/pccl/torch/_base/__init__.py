"""Private names of PyTorch, versions, device streams and the table of settings. All other folders can use these."""
