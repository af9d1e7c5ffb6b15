"""The callbacks for Lightning and Transformers. Each module imports its framework, so this file imports none."""
