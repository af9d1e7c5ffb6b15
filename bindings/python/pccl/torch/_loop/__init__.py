"""Implements `Participant`, which gives a training loop the run's step count, its own batches and the run's final model."""
