"""Implements `checkpoint_dir`, the directory from which a run resumes and which has its exported model.

test_directory_orders.py checks these guarantees:

1. A finished run is saved. The master treats a run as finished only after its final checkpoint is complete (`Autosave`).
   A process exits with a failure if no peer has saved its model (`_exit`).
2. The most advanced saved state wins. A peer reads its directory before it leads a run (`Resumer.has_further`).
3. A directory belongs to one run, which each save checks (`_claim`). No export destroys another run's model (`_export`).
4. An operator can return to an earlier state. Some older checkpoints and all requested ones stay (`Catalogue.prune`), and a
   roll-back removes nothing (`_command`). The run's record counts the roll-backs, so no other directory undoes one.
"""
