"""Divides a stream among the machines of a run.

The run counts a stream's batches as it counts the samples of an epoch. The stream itself is divided by its shards, which the run
lends (`_lent_shards`), or by position (`_skipping`)."""
