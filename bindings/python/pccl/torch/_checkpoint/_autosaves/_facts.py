"""Describes a training's command, source files, model and optimizers as texts (facts), which `_match` compares with an
autosave's. Equal trainings must give equal texts in every process."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import importlib
import json
import os
import pathlib
import re
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import torch

from ..._base import _launcher
from ..._model._masters import layers_of
from ._training import HYDRA, LAUNCHED, NAMED, OPTIMIZER, PROGRAM, SOURCE, Facts, digest

_OF_LAUNCH = re.compile(
    r"\0--(master.(port|addr)|rdzv.\w+|(node|machine).rank|main_process_(port|ip)|local.addr|gpu_ids|include)[=\0][^\0]*"
    r"|\0(\w+_VISIBLE_DEVICES|MASTER_\w+|(NCCL|GLOO|OMP|PCCL)_\w+)=[^\0]*"
)
"""Matches the options and variables of a command that only say where it runs. A NUL precedes each word of the command."""
_SMALL_BYTES = 1 << 20
_MOST_DEPTH = 6
_LONGEST_TEXT = 200
_CONFIGURATIONS = ".yaml", ".yml", ".toml"
_NAMED_FILES = *_CONFIGURATIONS, ".json", ".sh", ".py"
_SET_BY_PROGRAMS = "PL_GLOBAL_SEED", "PYTHONHASHSEED"
"""The environment variables into which a program writes its random seed. Their values do not come from the user."""
_SECRET = re.compile(r"(?i)(hub|auth|access|api|hf)_?(token|key)|secret|password|^token$")
"""Matches the names of settings whose values are secret, whatever their type is."""
_HAS_SECRET_TEXT = re.compile(
    r"(?i)key|token|credential|passw|passphrase|pwd|auth|cookie|bearer|signature|webhook|dsn|connection"
)
"""Matches the names of settings in which a text can be a secret."""
_SECRET_TEXT = re.compile(r"://[^/]*@|://.*\?|pccl://|PRIVATE KEY|\b(hf_|sk-|gh[ps]_|xox.-|AKIA|ASIA|eyJ)[\w-]{16}")
"""Matches a URL with a user or a query, a join string, a private key, and the tokens of common services."""


NO_SAMPLES = digest(0)
"""The hash that stands for a data set's content if `describe_data` finds no sample in it."""


@functools.cache
def first_seed() -> int | None:
    """Returns the seed that PyTorch had at the first call, or None if the program has set none.

    A seed of more than 32 bits is taken for the random one of 64 bits with which PyTorch starts."""
    return seed if (seed := torch.initial_seed()) < 1 << 32 else None


def shapes_of(model: torch.nn.Module) -> list[Any]:
    return sorted((name, list(one.shape)) for name, one in model.named_parameters() if not torch.nn.parameter.is_lazy(one))


def _content(path: str, suffixes: tuple[str, ...]) -> bytes | None:
    with contextlib.suppress(OSError, ValueError):
        if path.endswith(suffixes) and os.path.isfile(path) and os.path.getsize(path) < _SMALL_BYTES:
            return pathlib.Path(path).read_bytes()
    return None


def _arguments() -> list[str]:
    """Returns the command-line arguments with the local rank set to 0, so that they are equal in all processes."""
    return [re.sub(r"^(--local[-_]rank)=\d+$", r"\1=0", word) for word in sys.argv[1:]]


def command_hash() -> str:
    """Returns a hash of the command line, with the content of each configuration file in place of its name.

    The hash is part of the name of a training's autosave folder."""
    contents = ((word, _content(word.rpartition("=")[2], _CONFIGURATIONS)) for word in _arguments())
    return digest(os.path.basename(sys.argv[0]), *(word if content is None else content for word, content in contents))


def _hydra_configuration() -> dict[str, str]:
    """Returns the program's Hydra configuration, if it has one. Hydra composes that from files that the command does not name."""
    if not (module := sys.modules.get("hydra.core.hydra_config")) or not module.HydraConfig.initialized():
        return {}
    hydra = module.HydraConfig.get()
    content = _content(f"{hydra.runtime.output_dir}/{hydra.output_subdir}/config.yaml", _CONFIGURATIONS)
    if content:
        return flat(importlib.import_module("yaml").safe_load(content))
    # With output_subdir=null, Hydra writes no composed configuration, so its source files are hashed instead.
    folders = [one.path for one in hydra.runtime.config_sources if one.schema == "file"]
    files = sorted(
        file for folder in folders for pattern in ("*.yaml", "*/*.yaml") for file in pathlib.Path(folder).glob(pattern)
    )
    return {"files": digest([_content(str(file), _CONFIGURATIONS) for file in files])}


@functools.cache
def _source_digest(path: str) -> str | None:
    """Returns a hash of a source file. The result is cached, because a later edit does not change the running program."""
    return digest(content) if (content := _content(path, ("",))) is not None else None


def _source_paths() -> dict[str, str]:
    """Returns the paths of the main script and of the modules imported from its folder. The keys are relative to that folder."""
    if not (script := getattr(sys.modules["__main__"], "__file__", None)):
        return {}
    folder = os.path.join(os.path.dirname(script := os.path.abspath(script)), "")
    files = (vars(module).get("__file__") for module in list(sys.modules.values()) if type(module) is type(sys))
    own = {one for one in files if isinstance(one, str) and one.startswith(folder) and "-packages" not in one[len(folder) :]}
    return {one.removeprefix(folder): one for one in {script, *own}}


def _sources() -> dict[str, str]:
    if not (paths := _source_paths()):
        return {"-c": digest(sys.orig_argv[: len(sys.orig_argv) - len(sys.argv) + 1][-1:])} if sys.argv[:1] == ["-c"] else {}
    return {name: found for name, path in paths.items() if (found := _source_digest(path))}


def _typed_words() -> list[str]:
    """Returns the words of the command that `pccl-run --share` has started, or an empty list without that launcher."""
    return list(json.loads(_launcher.read("command") or "[]"))


def _launched() -> str:
    words = _typed_words()
    return _OF_LAUNCH.sub("", "\0" + "\0".join([*map(os.path.basename, words[:1]), *words[1:]]))


def command_words() -> list[str]:
    """Returns the words of the program's command line, followed by those of the command that `pccl-run --share` has started.

    The content of each configuration file replaces its name."""
    words = [os.path.basename(sys.argv[0]), *_arguments(), *_launched().split("\0")]
    contents = (_content(word.rpartition("=")[2], _CONFIGURATIONS) for word in words)
    return [word if one is None else one.decode(errors="replace") for word, one in zip(words, contents, strict=True)]


def written_text() -> str:
    """Returns all text that the user has given the program: its command, its files and its environment."""
    words = [*sys.orig_argv, *sys.argv, *_typed_words()]
    named = [_content(word.rpartition("=")[2], _NAMED_FILES) for word in words]
    files = [*named, *(_content(path, ("",)) for path in _source_paths().values())]
    variables = [value for name, value in os.environ.items() if name not in _SET_BY_PROGRAMS]
    contents = [one.decode(errors="replace") for one in files if one]
    return "\n".join([*words, *contents, *variables, *_hydra_configuration().values()])


def of_program() -> Facts:
    """Returns the facts of the program itself: its command, its source files and its configuration files.

    Only a hash of the command line is included, because it can contain an access token."""
    words = _typed_words()
    sources = _sources()
    named: dict[str, Any] = {}
    for word in (*words, *_arguments()):
        name = os.path.basename(path := word.rpartition("=")[2])
        if name not in sources and (content := _content(path, _NAMED_FILES)) is not None:
            named[name] = digest(named.get(name), content)
    program = {"command": digest(os.path.basename(sys.argv[0]), _arguments()), LAUNCHED: digest(_launched()) if words else ""}
    return {PROGRAM: program, SOURCE: sources, NAMED: named, HYDRA: _hydra_configuration()}


def _plain(value: Any, depth: int = 0) -> Any:
    if isinstance(value, enum.Enum):
        return _plain(value.value)
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, os.PathLike | torch.dtype):
        return str(value)
    if torch.is_tensor(value) or type(value).__module__ == "numpy":
        return value.tolist() if len(value.shape) <= 1 and sum(value.shape) <= 1000 else list(value.shape)
    if depth < _MOST_DEPTH and isinstance(value, Mapping):
        return {str(key): _plain(one, depth + 1) for key, one in value.items()}
    if depth < _MOST_DEPTH and (isinstance(value, list | tuple | set | frozenset) or type(value).__name__ == "ListConfig"):
        items = [_plain(one, depth + 1) for one in value]
        return sorted(items, key=repr) if isinstance(value, set | frozenset) else items
    if isinstance(value, functools.partial):
        return _plain({"function": value.func, "arguments": value.args, **value.keywords}, depth + 1)
    if not isinstance(value, type) and (dataclasses.is_dataclass(value) or type(value).__name__.endswith("Namespace")):
        return _plain(getattr(value, "__dict__", {}), depth)
    return getattr(value, "__qualname__", type(value).__qualname__)


def flat(settings: Any, left_out: str = r"(?!)", directory: str = "") -> dict[str, str]:
    """Flattens nested settings into a dictionary from dotted names to texts, in which long or secret values are hashed.

    Names that match the pattern `left_out` are dropped. A placeholder replaces the path `directory`, which can change with each
    start."""

    def walk(name: str, value: Any) -> Iterable[tuple[str, str]]:
        if re.fullmatch(left_out, name):
            return
        if isinstance(value, dict):
            for key, one in value.items():
                yield from walk(f"{name}.{key}" if name else key, one)
            return
        text = json.dumps(value, sort_keys=True)
        for path in (os.path.abspath(directory), directory) if directory.strip("./") else ():
            text = text.replace(json.dumps(path)[:-1], '"DIRECTORY')
        is_secret = _SECRET.search(name) or _SECRET_TEXT.search(text) or ('"' in text and _HAS_SECRET_TEXT.search(name))
        yield name, digest(text) if len(text) > _LONGEST_TEXT or is_secret else text

    try:
        return dict(walk("", _plain(settings)))
    # Reading the settings can raise, for example if a configuration has a missing value.
    except Exception as error:
        return {"settings": type(error).__name__}


def of_model(model: torch.nn.Module) -> dict[str, str]:
    """Returns hashes of a model's shapes, layers and set of frozen parameters.

    The layers include `extra_repr`, where a module shows settings such as the rate of a dropout."""
    layers = [re.sub(r"0x[0-9a-f]+", "", f"{type(one).__name__}({one.extra_repr()})") for one in model.modules()]
    frozen = sorted(name for name, one in model.named_parameters() if not one.requires_grad)
    return {"shapes": digest(shapes_of(model)), "layers": digest(layers), "choice of frozen parameters": digest(frozen)}


def of_optimizers(optimizers: list[Any]) -> Facts:
    """Returns the classes and hyperparameters of the optimizers.

    Call it before a checkpoint is loaded into them. If a scheduler is attached, the configured learning rate is read from
    `initial_lr`."""
    facts: dict[str, str] = {}
    for number, optimizer in enumerate(optimizers):
        settings: dict[str, Any] = {"class": type(list(layers_of(optimizer))[-1]).__name__}
        for index, group in enumerate(getattr(optimizer, "param_groups", ())):
            own = {
                key: one for key, one in group.items() if key not in ("params", "param_names", "initial_lr", "fused", "foreach")
            }
            own |= {"lr": group["initial_lr"]} if "initial_lr" in group else {}
            settings |= {f"{key} of group {index}" if index else key: one for key, one in own.items()}
        facts |= flat({str(number): settings} if number else settings)
    return {OPTIMIZER: facts}
