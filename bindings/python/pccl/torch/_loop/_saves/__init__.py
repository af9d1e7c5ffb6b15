"""Decides at which points of a training loop a checkpoint is consistent, for each layout."""
