"""`Participant(checkpoint_dir=)`. docs/internals/formats.md describes its files."""
