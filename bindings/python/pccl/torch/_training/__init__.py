"""Implements a `Trainer`: makes the calls of the C++ trainer, in a single process or in the replicas of an island."""
