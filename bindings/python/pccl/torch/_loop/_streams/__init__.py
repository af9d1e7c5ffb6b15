"""Divides a stream among the machines of a run. Every batch comes from a copy of the program's own loader.

The run counts a stream's batches as it counts the samples of an epoch. The stream itself is divided into parts, which the run
lends (`_lent_parts`), or by position (`_skipping`). `_stream` chooses."""
