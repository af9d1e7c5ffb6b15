"""The layout of a framework's autosaves, and the rule by which a program finds its own."""
