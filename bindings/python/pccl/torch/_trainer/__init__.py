"""The training methods, and the one class that calls the C++ trainer."""
