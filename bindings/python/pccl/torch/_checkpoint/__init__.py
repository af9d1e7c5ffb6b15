"""Stores checkpoints. Both layouts share the store, the catalogue, the schedule of saves and the plan for the end."""
