"""`Participant`, which gives a training loop the run's step, data of its own and the final model."""
