#!/usr/bin/env python3
"""Writes the tables of the speed-ups to the manual, as `speedups.py docs` does."""

import speedups

if __name__ == "__main__":
    speedups.write_docs()
