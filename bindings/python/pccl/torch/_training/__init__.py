"""The work behind a `Trainer`: the calls of the library, in one process or in the replicas of an island."""
