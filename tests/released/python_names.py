"""The public names of pccl and pccl.torch.

python-names.json has each name with its value or its parameters, and the settings that each trainer accepted.
python-classes.txt has each public class with the module and the name by which a pickle refers to it.
"""

import enum
import inspect
import json
import pickle
import warnings

import torch
from release import read_list, scratch, write_list

import pccl
import pccl.torch

NAMES, CLASSES = "python-names.json", "python-classes.txt"
MODULES = (pccl, pccl.torch)
MADE_BY_THE_LIBRARY = ("Handle", "TrainerStatus")  # programs do not call these constructors

# A valid value of each setting. Trainers accept more settings than their signatures show.
SETTINGS = dict(
    algorithm="auto", clip_momentum=0.0, error_feedback=False, exchange_wait_ms=1000, exchange_wait_s=1, fault="retry",
    fragment_pattern="strided", fragments=2, graph="ring", graph_degree=4, graph_seed=1, island=None, merge=pccl.torch.Merge(0),
    min_peers=1, mixing=0.5, newcomers="drain", on_peer_loss="retry", optimize_topology=False, outer_learning_rate=0.3,
    outer_lr=0.3, outer_momentum=0.1, outer_optimizer="heavy_ball", overlap_steps=1, own_weight=0.5, partners="all", penalty=1.0,
    penalty_mode="none", quantization=None, rejoin_ms=1000, rejoin_s=1, round_ms=0, round_s=0, sharded=False, share_buffers=True,
    state_file="state", sync_every=4, uncorrected="*.bias", variance="none", verify_every=1, weigh_by_age=False, weighted=False,
)  # fmt: skip


def refused(method, settings):
    """Those of the settings that a trainer does not accept. Each is passed alone."""
    names = []
    with scratch() as folder, pccl.MasterNode("127.0.0.1:0") as master, warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of settings that have no effect
        master.run()
        values = SETTINGS | {"state_file": str(folder / "state")}
        with pccl.Communicator(f"127.0.0.1:{master.port}") as communicator:
            for name in settings:
                try:
                    getattr(pccl.torch, method)(torch.nn.Linear(2, 2), communicator=communicator, **{name: values[name]}).close()
                except (AttributeError, TypeError, ValueError, pccl.PCCLError):
                    names.append(name)
    return names


def description(thing):
    if isinstance(thing, enum.Enum):
        return {"value": thing.value}
    if not callable(thing) or isinstance(thing, enum.EnumMeta):
        return {}
    try:
        parameters = inspect.signature(thing).parameters.values()
    except ValueError:  # a built-in class, such as an exception
        return {}
    return {
        "positional": [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD],
        "keyword": [each.name for each in parameters if each.kind == each.KEYWORD_ONLY],
        "open": any(each.kind == each.VAR_KEYWORD for each in parameters),
    }


def fields_of(kind):
    """A field of a data class is not an attribute of the class, unless it has a default."""
    return getattr(kind, "__dataclass_fields__", {})


def exported():
    return {f"{module.__name__}.{name}": getattr(module, name) for module in MODULES for name in sorted(module.__all__)}


def record(build, release):
    names = {}
    for path, thing in exported().items():
        names[path] = {} if path.endswith(MADE_BY_THE_LIBRARY) else description(thing)
        own_classes = [base for base in getattr(thing, "__mro__", []) if base.__module__.startswith("pccl")]
        for member in sorted({name for base in own_classes for name in [*vars(base), *fields_of(base)] if name[0] != "_"}):
            names[f"{path}.{member}"] = description(getattr(thing, member, None))
    classes = {path: thing for path, thing in exported().items() if isinstance(thing, type)}
    methods = [kind.__name__ for kind in classes.values() if pccl.torch.Trainer in kind.__mro__[1:]]
    settings = {method: sorted(SETTINGS.keys() - refused(method, SETTINGS)) for method in methods}
    lines = ",\n".join(f"{json.dumps(path)}: {json.dumps(described)}" for path, described in names.items())
    (release / NAMES).write_text(f'{{"settings": {json.dumps(settings)},\n"names": {{\n{lines}\n}}}}\n')
    write_list(release / CLASSES, [f"{path} {kind.__module__} {kind.__name__}" for path, kind in classes.items()])


def look_up(path):
    """Raises AttributeError. A name that pccl.torch only passes on from PyTorch does not count."""
    thing = pccl
    for name in path.split(".")[1:]:
        if thing is pccl.torch and name not in vars(thing):
            raise AttributeError(path)
        thing = getattr(thing, name, None) if name in fields_of(thing) else getattr(thing, name)
    return thing


def differences(path, then, now, is_tried):
    """`is_tried(name)`: a program of the release passes this parameter by name, so that `**keywords` may take it."""
    if "value" in then and now != then:
        yield f"{path} is no longer {then['value']}"
    if "positional" not in then:
        return
    passes_all_on = now.get("open") and not now["positional"] and all(map(is_tried, then["positional"]))
    if now.get("positional", [])[: len(then["positional"])] != then["positional"] and not passes_all_on:
        yield f"{path} no longer begins with the parameters {', '.join(then['positional'])}"
    for keyword in then["keyword"]:
        if keyword not in now.get("positional", []) + now.get("keyword", []) and not (now.get("open") and is_tried(keyword)):
            yield f"{path} no longer has the parameter {keyword}"


def breaks(build, release):
    stored = json.loads((release / NAMES).read_text())
    programs = "".join(path.read_text() for path in release.glob("programs-python.txt"))
    star_imports = exported().keys()
    for path, then in stored["names"].items():
        try:
            now = description(look_up(path))
        except AttributeError:
            yield f"{path} is gone"
            continue
        yield from differences(path, then, now, lambda keyword: f"{keyword}=" in programs)
        if (module := path.rpartition(".")[0]) in ("pccl", "pccl.torch") and path not in star_imports:
            yield f"`from {module} import *` no longer brings {path}"
    for method, settings in stored["settings"].items():
        yield from (f"pccl.torch.{method} no longer accepts {name}" for name in refused(method, settings))
    for path, module, name in map(str.split, read_list(release / CLASSES)):
        try:
            is_found = pickle.loads(f"c{module}\n{name}\n.".encode()) is look_up(path)
        except (AttributeError, ImportError):
            is_found = False
        if not is_found:
            yield f"a pickle no longer finds {path} as {module}.{name}"
