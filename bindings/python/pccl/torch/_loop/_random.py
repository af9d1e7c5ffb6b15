"""Saves, restores and reseeds the process's random number generators, which decide dropout, augmentation and the data order."""

from __future__ import annotations

import hashlib
import random
import sys
from typing import Any

import torch

from .._base._streams import accelerator

_TWISTER_WORDS = 624
_MOST_TWISTS = 4096


def vary(stream: int) -> None:
    """Reseeds the global generators from their current state and the peer's number `stream`, so that peers get different numbers.

    Processes with the same `stream` whose generators were equal stay equal."""
    drawn = int(torch.randint(2**62, (), device="cpu"))
    seed = int.from_bytes(hashlib.sha256(f"{drawn} {stream}".encode()).digest()[:4], "little")
    torch.manual_seed(seed)
    random.seed(seed)
    if numpy := sys.modules.get("numpy"):
        numpy.random.seed(seed)


def _other_devices() -> dict[str, Any]:
    """Returns the torch module of an available accelerator other than CUDA, such as `torch.mps`, keyed by its name."""
    name = accelerator() or "cuda"
    device: Any = getattr(torch, name, None)
    return {name: device} if name != "cuda" and hasattr(device, "get_rng_state") and device.is_available() else {}


def _gpus() -> dict[str, int]:
    """Returns the number of each GPU by the name of its generator, because a model need not be on the current GPU.

    The current one is named "cuda", so that a process can resume on another GPU. A generator's state needs no CUDA context."""
    current = torch.cuda.current_device()
    return {"cuda" if number == current else f"cuda:{number}": number for number in range(torch.cuda.device_count())}


def _is_in_use(device: Any) -> bool:
    return not hasattr(device, "is_initialized") or bool(device.is_initialized())


def state() -> dict[str, Any]:
    """Returns the states of all global random generators, using only types that `torch.load(weights_only=True)` can read."""
    saved: dict[str, Any] = {"torch": torch.get_rng_state(), "python": random.getstate()}
    if numpy := sys.modules.get("numpy"):
        name, keys, *rest = numpy.random.get_state()
        saved["numpy"] = (name, keys.tolist(), *rest)
    if torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
        saved |= {name: torch.cuda.get_rng_state(number) for name, number in _gpus().items()}
    saved |= {name: device.get_rng_state() for name, device in _other_devices().items() if _is_in_use(device)}
    return saved


def of_host() -> tuple[Any, ...]:
    """Returns the states of the global generators of PyTorch (CPU), Python and NumPy. It is much quicker than `state`."""
    numpy = sys.modules.get("numpy")
    return torch.get_rng_state(), random.getstate(), numpy and numpy.random.get_state()


def swap_host(states: tuple[Any, ...]) -> tuple[Any, ...]:
    """Sets the generators to a result of `of_host`, and returns their former states."""
    before = of_host()
    torch.set_rng_state(states[0])
    random.setstate(states[1])
    if states[2]:
        sys.modules["numpy"].random.set_state(states[2])
    return before


def mark() -> dict[str, Any]:
    """Returns the seed and the states of the global random generators, in a form that `has_drawn_since` can compare."""
    seed = {"seed": torch.initial_seed()}
    return seed | {name: one.tolist() if torch.is_tensor(one) else one for name, one in state().items()}


def _continues(now: Any, before: Any) -> bool:
    """Returns whether a Mersenne Twister of Python or NumPy gets from state `before` to `now` within a few million numbers."""
    twister = random.Random()
    wanted = tuple(now[1][:_TWISTER_WORDS])
    twister.setstate((3, (*before[1][:_TWISTER_WORDS], _TWISTER_WORDS), None))
    for _ in range(_MOST_TWISTS):
        if twister.getstate()[1][:_TWISTER_WORDS] == wanted:
            return True
        twister.getrandbits(32 * _TWISTER_WORDS)
    return False


def has_drawn_since(before: dict[str, Any]) -> bool:
    """Returns whether random numbers were drawn, and no generator was reseeded, since `mark` returned `before`."""
    now = mark()
    twisters = before.keys() & {"python", "numpy"}
    return now != before and now["seed"] == before["seed"] and all(_continues(now[name], before[name]) for name in twisters)


def has_other_seeds(other: dict[str, Any]) -> list[bool]:
    """Returns, for each generator of `of_host`, whether it has another seed than in the process whose `mark` is `other`.

    The processes can have drawn different amounts of numbers since they were seeded."""
    own = mark()

    def is_other(name: str) -> bool:
        return name in own.keys() & other.keys() and not (
            _continues(own[name], other[name]) or _continues(other[name], own[name])
        )

    return [own["seed"] != other["seed"], is_other("python"), is_other("numpy")]


def restore(saved: dict[str, Any]) -> None:
    torch.set_rng_state(saved["torch"].cpu())
    version, words, gauss = saved["python"]
    random.setstate((version, tuple(words), gauss))
    if "numpy" in saved and (numpy := sys.modules.get("numpy")):
        numpy.random.set_state(tuple(saved["numpy"]))
    for name, number in _gpus().items() if "cuda" in saved and torch.cuda.is_available() else ():
        if name in saved:
            torch.cuda.set_rng_state(saved[name].cpu(), number)
    for name, device in _other_devices().items():
        if name in saved:
            device.set_rng_state(saved[name].cpu())
