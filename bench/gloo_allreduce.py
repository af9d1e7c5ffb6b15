"""The old name of gloo_collective.py, whose default is the all-reduce."""

import runpy

if __name__ == "__main__":
    runpy.run_module("gloo_collective", run_name="__main__")
