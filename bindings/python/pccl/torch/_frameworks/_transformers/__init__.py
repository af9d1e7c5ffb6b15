"""The callback for Transformers."""
