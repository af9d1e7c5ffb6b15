"""Lets machines that divide the model in different ways share a run. docs/internals/layouts.md is the overview."""
