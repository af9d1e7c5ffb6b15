"""The claim file, which reserves a checkpoint directory for one training and records an operator's roll-backs."""

from __future__ import annotations

import dataclasses
import json

from ._store import Store

CLAIM_FILE = "pccl-run.json"


@dataclasses.dataclass
class Claim:
    """The content of a directory's claim file: the name of the training that owns the directory, and its roll-backs."""

    name: str
    rollbacks: int = 0
    kept: list[str] = dataclasses.field(default_factory=list)
    """The folders of the checkpoints from before the last roll-back that are still valid. The first is the roll-back's target."""

    @classmethod
    def read(cls, store: Store) -> Claim | None:
        try:
            content = json.loads(store.read(CLAIM_FILE))
            return cls(content["name"], int(content["rollbacks"]), list(content["kept"]))
        except FileNotFoundError:
            return None
        except (ValueError, LookupError, TypeError) as error:
            raise ValueError(f"{CLAIM_FILE} in {store.url} is damaged: {error!r}. Remove it, and repeat any roll-back") from None

    def write(self, store: Store, replaces: bool) -> None:
        text = json.dumps(dataclasses.asdict(self), indent=1).encode()
        store.write(CLAIM_FILE, lambda: [text], len(text), "", None if replaces else lambda: Claim.read(store) is None)

    def check_name(self, other: str, store: Store) -> None:
        if other != self.name:
            raise ValueError(
                f"checkpoint_dir {store.url} belongs to another training: its name is {other!r}, not {self.name!r}. "
                "Give each training its own directory, or empty this one"
            )

    def check(self, store: Store, rollbacks: int) -> None:
        """Raises if the directory belongs to another training, or was rolled back while this peer ran. Writes the claim file if
        there is none.

        `rollbacks` is the roll-back count of this peer's training state, which it can have received from another peer."""
        if (found := Claim.read(store)) is None:
            self.write(store, replaces=False)
            found = Claim.read(store) or self
        self.check_name(found.name, store)
        if found.rollbacks > max(self.rollbacks, rollbacks):
            raise ValueError(f"an operator has rolled {store.url} back while this peer ran. End all peers, and start them again")
        if found.rollbacks > self.rollbacks:
            self.rollbacks = found.rollbacks
            self.kept = found.kept
