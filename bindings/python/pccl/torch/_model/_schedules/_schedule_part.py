"""A newcomer takes the progress of the run's schedulers, and keeps its own settings.

*Progress* is every value of a member's schedulers that has changed since its program began. All other values are *settings*.
With equal settings, the newcomer loads the progress. Otherwise it repeats the members' steps of the schedule. A scheduler that
needs a value for each step cannot do that: it loads the progress, and the rates keep their proportion to the member's.
"""

from __future__ import annotations

import itertools
import json
import warnings
from collections.abc import Callable
from typing import Any

import torch

from ...._serving import _tell
from .._encoding import OWN, decode, encode, items_of, unsent
from ._schedule import advance, set_entry, steps_by_itself, steps_per_step, unwrapped

_MOST_ELEMENTS = 1 << 16
"""The most elements of a tensor or array in a scheduler's state that are sent. A newcomer keeps its own copy of a larger table,
which every checkpoint would otherwise contain as text."""
_SCHEDULED = ("lr", "initial_lr", "momentum", "betas")
"""The entries of a parameter group that schedulers set. Other entries can belong to the optimizer's state, which is not sent."""
_PROGRESS = {json.dumps(key) for key in "last_epoch _step_count _last_lr T_cur T_i best num_bad_epochs cooldown_counter".split()}
"""The attributes of PyTorch's schedulers that always count as progress and not as settings. A program that has resumed without
its initial state cannot see that they have changed."""


def _progress(now: Any, first: Any) -> Any:
    """Returns the encoded state `now`, with each value that is a setting and has not changed since `first` replaced by OWN."""
    if not (items := items_of(now)):
        return OWN if now == first else now
    before = items_of(first)
    # "lr" is progress in a parameter group, but it is a setting in a scheduler.
    known = {json.dumps("lr")} if items.keys() <= set(map(json.dumps, _SCHEDULED)) else _PROGRESS
    items = {key: one if key in known or key not in before else _progress(one, before[key]) for key, one in items.items()}
    return OWN if items.keys() == before.keys() and all(one == OWN for one in items.values()) else now | {"items": items}


def _has_settings(own: Any, theirs: Any, progress: Any) -> bool:
    """Returns whether the encoded states `own` and `theirs` are equal in all values that `progress` marks as settings."""
    if progress == OWN:
        return bool(own == theirs)
    return all(_has_settings(items_of(own).get(key, OWN), items_of(theirs)[key], one) for key, one in items_of(progress).items())


def _count(scheduler: Any, counter: str) -> int:
    """Returns the steps that a scheduler has made, as the sum of `counter` over it and the schedulers within it.

    A warm-up scheduler can stop counting when it passes its steps on to an inner scheduler."""
    holders = scheduler, *(one for one in getattr(scheduler, "__dict__", {}).values() if hasattr(one, "step"))
    return sum(int(getattr(one, counter, 0)) for one in holders)


def _counter_of(scheduler: Any, progress: Any) -> str:
    """Returns the name of the attribute that counts a scheduler's steps, or "" if none is known."""
    changed = [json.loads(key) for key, value in items_of(progress).items() if type(value) is int]
    names = [name for name in changed if isinstance(name, str) and isinstance(getattr(scheduler, name, None), int)]
    return "last_epoch" if hasattr(scheduler, "last_epoch") else max(names, key=lambda name: getattr(scheduler, name), default="")


def _rate(value: Any) -> float | None:
    return None if value is None else float(value)


class Schedules:
    """Saves the progress of a peer's learning rate schedulers, and loads that of a member or a checkpoint."""

    def __init__(self, optimizers: list[Any], schedulers: Callable[[], list[Any]], total_steps: int | None) -> None:
        self._optimizers = optimizers
        self._wrapped = schedulers
        self._total_steps = total_steps
        try:
            state = self._state()
        # `save` then fails in the same way, and a newcomer reports that error.
        except Exception:
            state = None
        self.first: dict[str, Any] = {"state": state, "rates": [_rate(group.get("lr")) for group in self._groups()]}
        """The state of the schedulers and the learning rates with which the program began."""

    def with_schedulers(self, schedulers: Callable[[], list[Any]]) -> Schedules:
        return Schedules(self._optimizers, schedulers, self._total_steps)

    def _schedulers(self) -> list[Any]:
        return [unwrapped(one) for one in self._wrapped()]

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._optimizers for group in getattr(optimizer, "param_groups", [])]

    def _kinds(self) -> list[str]:
        return [f"{type(unwrapped(one)).__name__} {steps_per_step(one)}" for one in self._wrapped()]

    def _state(self) -> Any:
        """Returns the encoded list of the schedulers' states, followed by the scheduled entries of each parameter group."""
        groups = [{key: group[key] for key in _SCHEDULED if key in group} for group in self._groups()]
        states = [one.state_dict() if hasattr(one, "state_dict") else object() for one in self._schedulers()]
        return encode(states + groups, most_elements=_MOST_ELEMENTS)

    def _base_rates(self) -> list[float | None]:
        first = dict(enumerate(self.first["rates"]))
        return [_rate(group.get("initial_lr", first.get(number))) for number, group in enumerate(self._groups())]

    def save(self) -> dict[str, Any]:
        state = self._state()
        schedulers = self._schedulers()
        progress = _progress(state, self.first["state"])
        counters = [_counter_of(one, items_of(progress).get(str(number))) for number, one in enumerate(schedulers)]
        counts = [[name, int(getattr(one, name, 0)), _count(one, name)] for one, name in zip(schedulers, counters, strict=True)]
        return {"kinds": self._kinds(), "state": state, "progress": progress, "counts": counts, "base_rates": self._base_rates()}

    def load(self, run: dict[str, Any], step: int, is_of_member: bool = True) -> bool:
        """Moves the schedulers to the saved state `run` of a member, whose schedulers are at `step`.

        Returns False if that is not possible. The caller must then repeat the schedulers' steps itself."""
        if run["kinds"] != self._kinds() or not run["kinds"]:
            return False
        schedulers = self._schedulers()
        missing = list(unsent(run["state"], "scheduler"))
        pairs = list(zip(self._base_rates(), run["base_rates"], strict=False))
        if (different := [pair for pair in pairs if all(pair) and pair[0] != pair[1]]) and is_of_member:
            _tell(
                f"this peer follows the run's schedule with its own learning rate {different[0][0]}. "
                f"Start it with {different[0][1]} to give it a member's learning rates"
            )
        scales = [own / theirs if own and theirs else 1.0 for own, theirs in pairs]
        is_same = not missing and not different and _has_settings(self._state(), run["state"], run["progress"])
        if is_same or not all(map(steps_by_itself, schedulers)):
            if missing and all(hasattr(one, "state_dict") for one in schedulers):
                warnings.warn(f"this peer keeps its own {', '.join(missing)}: such a value cannot be sent", stacklevel=7)
            self._take_progress(items_of(run["progress"]), scales)
            return True
        if not all(counter for counter, _, _ in run["counts"]):
            return False
        for scheduler, counts in zip(self._wrapped(), run["counts"], strict=True):
            self._repeat(scheduler, step, *counts)
        return True

    def resume(self, run: dict[str, Any], step: int) -> bool:
        """Moves the schedulers to the state `run` of a checkpoint at `step`. Returns False if the caller must repeat their steps.

        If the settings have changed, such as to a greater length, each scheduler that can repeat its steps does so. The saved
        rate would be wrong, because it can be 0 at the end of the shorter schedule."""
        repeats = [steps_by_itself(one) for one in self._schedulers()]
        if len(set(repeats)) < 2 or run["kinds"] != self._kinds() or _has_settings(self._state(), run["state"], run["progress"]):
            return self.load(run, step, is_of_member=False)
        for scheduler, counts in itertools.compress(zip(self._wrapped(), run["counts"], strict=True), repeats):
            self._repeat(scheduler, step, *counts) if counts[0] else advance(scheduler, step)
        progress = items_of(run["progress"])
        self._take_progress({str(number): progress.get(str(number)) for number, does in enumerate(repeats) if not does}, [])
        _tell("the schedulers' settings differ from the checkpoint's, so the learning rate can lack reductions by a metric")
        return True

    def load_reductions(self, run: dict[str, Any]) -> None:
        """Loads a member's learning rates, and the progress of its schedulers that follow a metric, if there are several
        schedulers.

        A peer needs this after it has repeated the schedulers' steps at another pace. Their combined rate can then differ from a
        member's, and lacks the reductions that a metric has caused."""
        if run["kinds"] == self._kinds() and len(run["kinds"]) > 1:
            repeated = {str(number) for number, one in enumerate(self._schedulers()) if steps_by_itself(one)}
            pairs = zip(self._base_rates(), run["base_rates"], strict=False)
            progress = {key: tree for key, tree in items_of(run["progress"]).items() if key not in repeated}
            self._take_progress(progress, [own / theirs if own and theirs else 1.0 for own, theirs in pairs])

    def has_other_rate(self) -> bool:
        """Returns whether the learning rate of the first parameter group is far from the rate with which the program began."""
        pairs = zip(self._groups()[:1], self._base_rates(), strict=False)
        return any(base and not 0.7 < float(group["lr"]) / base < 1.4 for group, base in pairs)

    def load_groups(self, run: dict[str, Any], first: int) -> None:
        """Gives the run's learning rates to the parameter groups from index `first` on, which the program has added after
        `load`."""
        if run["kinds"] == self._kinds() and run["kinds"] and first:
            own = self._base_rates()[0]
            theirs = run["base_rates"][0]
            scales = dict.fromkeys(range(first, len(self._groups())), own / theirs if own and theirs else 1.0)
            self._take_rates(items_of(run["progress"]), scales)

    def _take_rates(self, progress: dict[str, Any], scales: dict[int, float]) -> None:
        groups = self._groups()
        for number, scale in scales.items():
            for key, value in items_of(progress.get(str(len(self._schedulers()) + number))).items():
                if (name := json.loads(key)) in (group := groups[number]) and value not in (OWN, None):
                    new = decode(value, group[name])
                    set_entry(group, name, new * scale if name.endswith("lr") else new)

    def _take_progress(self, progress: dict[str, Any], scales: list[float]) -> None:
        for number, scheduler in enumerate(self._schedulers()):
            if items_of(tree := progress.get(str(number))):
                scheduler.load_state_dict(decode(tree, scheduler.state_dict()))
        self._take_rates(progress, dict(enumerate(scales)))
        for scheduler in self._schedulers():
            if isinstance(scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
                for group, least in zip(scheduler.optimizer.param_groups, scheduler.min_lrs, strict=False):
                    set_entry(group, "lr", max(float(group["lr"]), least))
            # The functions of a LambdaLR are settings that its state does not show. If they give another rate, repeat the last
            # step.
            if type(scheduler) is torch.optim.lr_scheduler.LambdaLR:
                pairs = zip(scheduler.base_lrs, scheduler.lr_lambdas, strict=False)
                if [rate * factor(scheduler.last_epoch) for rate, factor in pairs] != scheduler.get_last_lr()[
                    : len(scheduler.base_lrs)
                ]:
                    scheduler.last_epoch -= 1
                    advance(scheduler, 1)

    def _repeat(self, wrapped: Any, step: int, counter: str, own_count: int, whole_count: int) -> None:
        scheduler = unwrapped(wrapped)
        per_step = steps_per_step(wrapped)
        # The count is limited to this peer's total, because its schedule can end at its last step.
        if own_count == step * per_step:
            own_count = min(step, self._total_steps or step) * per_step
        elif own_count != whole_count and whole_count >= _count(scheduler, counter):
            for _ in range(whole_count - _count(scheduler, counter)):
                advance(scheduler, int(_count(scheduler, counter) < whole_count))
            return
        advance(scheduler, own_count - int(getattr(scheduler, counter, 0)))
