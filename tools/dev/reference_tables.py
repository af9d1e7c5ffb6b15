"""Generates the manual's tables of trainer settings and of environment variables from the sources. Needs no build.

Without --write, it reports the pages that are out of date. It always reports names that the code and the descriptions do not
share. bindings/python/pccl/torch/_base/_settings.py describes the trainer settings, and this file the environment variables.
"""

from __future__ import annotations

import argparse
import ast
import pathlib
import re
import runpy
import sys
from collections.abc import Iterator
from typing import NamedTuple

PACKAGE = "bindings/python/pccl"
COMMAND = "python3 tools/dev/reference_tables.py --write"


class Variable(NamedTuple):
    default: str
    """Text in backticks must occur in a source that uses the variable."""
    meaning: str
    argument: str = ""
    """The argument of pccl.Communicator that has precedence."""
    c_name: str = ""
    """The field of pcclCommConfig_t, if its name differs from the argument's."""


VARIABLES = dict(
    PCCL_MASTER=Variable("`127.0.0.1`", "The master's join string or address.", "address", "master_address"),
    PCCL_MASTER_FILE=Variable("", "A file with the join string, read if `PCCL_MASTER` is empty.", "token_file"),
    PCCL_PRINT_JOIN_STRING=Variable("0", "1: a master and `pccl-run --host` print the join string to a log or a pipe too."),
    PCCL_INSECURE=Variable("0", "1 at the master and every peer: plain TCP without protection.", "insecure"),
    PCCL_RECORDS=Variable("`auto`", "`tls`: this peer's links use TLS records, which are slower than AEGIS records."),
    PCCL_INTERFACE=Variable("all", "The network interface for connections between peers. Of a list, the first that is up."),
    PCCL_ADVERTISE_ADDRESS=Variable("", "The `host` or `host:port` that other peers try first.", "advertise_address"),
    PCCL_SITE=Variable("measured", "The name of this peer's site.", "site"),
    PCCL_LOCAL_LINKS=Variable("`auto`", "`tcp`: peers on one host use no shared memory.", "local_links"),
    PCCL_IO_THREADS=Variable("`auto`", "Worker threads for large calls, at most 64. 1: none.", "io_threads"),
    PCCL_FIXED_ORDER=Variable("0", "1: measured rates never change the order of sums.", "fixed_order"),
    PCCL_SHARE=Variable("", "The folder with the settings and notes of `pccl-run --share`, which sets the variable."),
    PCCL_OLD_RUN=Variable(
        "", "`load` or `ignore`: what to do with [an earlier run in doubt](resuming.md#which-autosave-a-script-loads)."
    ),
    PCCL_JOB_ID=Variable(
        "that of SkyPilot or Slurm", "Identifies a job across its restarts, so that it loads its own finished autosave."
    ),
    PCCL_LEAVE_FILE=Variable("", "The peer is asked to leave once this file exists. `pccl-run` sets the variable."),
    PCCL_LOG_LEVEL=Variable(
        "`WARN`; master: `INFO`; status tools: `ERROR`", "`DEBUG`, `INFO`, `WARN`, `ERROR`, `FATAL` or `OFF`."
    ),
    PCCL_LOG_FORMAT=Variable("`text`", "`json`: one JSON object per line."),
    PCCL_TRACE_DIR=Variable("", "The folder for traces. If set, failed calls write traces."),
    PCCL_TRACE_SIGNAL=Variable("0", "1: `SIGUSR1` writes a trace."),
    PCCL_ASSERTIONS=Variable("`pccl-master`: `abort`", "`abort`: a broken invariant ends the process."),
    PCCL_PRETEND_CORES=Variable("", "For tests and benchmarks: the number of cores from which the defaults for threads follow."),
    PCCL_CUDA_LIBRARY=Variable(
        "`libpccl_cuda.so`", "The library that drives GPUs. `off`: none, so PyTorch's tensors are copied through the host."
    ),
    PCCL_TORCH_MASTER=Variable("rank 0 starts one", "The join string of the master for all process groups of a job."),
    PCCL_TORCH_SILENCE=Variable(
        "[usually 60](../training/torch-distributed.md#lost-ranks)", "Seconds until a silent rank is lost."
    ),
    https_proxy=Variable("", "An HTTP or SOCKS5 proxy for a master or relay that cannot be reached directly. Also in capitals."),
    all_proxy=Variable("", "Replaces an unset `https_proxy`. Also in capitals."),
    no_proxy=Variable("", "Hosts, domains and networks that the proxy is not asked for. Also in capitals."),
    CXX=Variable("`c++`", "The compiler for the backend of torch.distributed."),
    XDG_CACHE_HOME=Variable("`~/.cache`", "Its subfolder `pccl` holds the built backend."),
    STATE_DIRECTORY=Variable("", "The folder for journals, local join strings and traces."),
    XDG_STATE_HOME=Variable("`~/.local/state`", "Its subfolder `pccl` replaces an unset `STATE_DIRECTORY`."),
    LOCALAPPDATA=Variable("", "On Windows, its subfolder `pccl` has the master's journal and keys."),
    HOME=Variable("", "The folder `~`."),
    TMPDIR=Variable(
        "/tmp", "The folder for temporary files. Without it, or if it is in memory, copies of a trainer's state are in /var/tmp."
    ),
    PYTHONPATH=Variable("", "`pccl-run` puts a folder before it with `--share`, and for a launcher such as torchrun."),
    PATH=Variable("", "`pccl-run` looks for the program in these folders."),
    WORLD_SIZE=Variable("1", "Above 1, the processes of a launcher share one autosave."),
    LOCAL_RANK=Variable("0", "Among a launcher's processes, only the first ends with the status of an unfinished run."),
    SLURM_RESTART_COUNT=Variable("0", "Shows that Slurm has restarted the job that wrote an autosave."),
    PL_GLOBAL_SEED=Variable("", "Lightning's seed, which is one of the facts of its autosave."),
    NO_COLOR=Variable("", "If set, the tools print no colours."),
    METADATA_URL=Variable("the cloud's", "The metadata service that `pccl-run` asks for preemption notices."),
    PCCL_MASTER_OPTIONS=Variable("", "Options of the master's systemd service."),
    PCCL_MASTER_SUPERVISED=Variable("", "Internal: `pccl-master --ha` sets it for its child process."),
)

# Fields of pcclTrainerConfig_t without a setting in Python. Their defaults are zero.
ONLY_IN_C = {
    "agree_context": "The first argument of `island_consensus`.",
    "state_buffer": "The caller's memory for the outer state.",
    "state_buffer_bytes": "The size of `state_buffer`.",
    "stream": "The CUDA stream that uses the parameters.",
}
SET_BY_INIT = {"struct_size", "method"}
RECOMMENDED = "AutoDiLoCo"
GOSSIP = {"Gossip", "PushSum"}

SOURCES = ("src", "tools", PACKAGE, "bindings/python/src", "cmake/package")
NOT_SHIPPED = ("tools/dev/", "src/device/simulated/")
# A name of ours in quotes, or any name that is passed to a function which reads or sets variables.
IN_CODE = re.compile(r"""["'](PCCL_[A-Z0-9_]+)["']|(?:env\(|variable\(|environ\[|environ\.\w+\()\s*["'](\w+)["']""")
IN_SCRIPTS = re.compile(r"\$\{?([A-Z][A-Z0-9_]+)")
READS_TMPDIR = re.compile(r"temp_directory_path\(|gettempdir\(")

SETTINGS_PAGE = """# Trainer settings

<!-- Generated: {command} -->

In Python, the settings are arguments of the [methods](../training/methods.md) in `pccl.torch`.
A `Participant` and the callbacks pass them on, and have [further settings](../training/frameworks.md#settings).
In C, they are fields of `pcclTrainerConfig_t` in `include/pccl/train.h`, and the quoted values are enumerators.
"Averaging" means all methods except Local, Gossip and PushSum.

## AutoDiLoCo

These settings apply to the recommended method, which is the default. None of them needs tuning.

{recommended}

## The other methods

{others}
"""
ENVIRONMENT_PAGE = """# Environment variables

<!-- Generated: {command} -->

A non-default argument of `pccl.Communicator`, or field of `pcclCommConfig_t`, overrides its variable.
A plain `address` keeps the secret of the join string.
`pccl-run` passes `--master` and `--token-file` in the first two variables.

{table}
"""


def table(*rows: tuple[str, ...]) -> str:
    """Values in quotes are set as code, so that Sphinx keeps the quotes straight."""
    lines = [re.sub(r'"\S+?"', r"`\g<0>`", " | ".join(row)) for row in rows]
    return "\n".join([lines[0], "|".join(["---"] * len(rows[0])), *lines[1:]])


def c_fields(root: pathlib.Path, struct: str) -> dict[str, str]:
    """The fields of a public structure, in order, with their types."""
    text = "".join(header.read_text() for header in sorted((root / "include/pccl").glob("*.h")))
    text = re.sub(r"/\*.*?\*/", "", text, flags=re.S)
    body = text.partition(f"typedef struct {struct} {{")[2].partition("}")[0]
    return {name: kind.strip() for kind, name in re.findall(r"([^;]+?)(\w+);", body)}


def signatures(*modules: pathlib.Path) -> dict[str, dict[str, str]]:
    """For each class, the arguments of its constructor with their defaults as source text. A required argument has ""."""
    found = {}
    for kind in (node for module in modules for node in ast.parse(module.read_text()).body if isinstance(node, ast.ClassDef)):
        for given in (node.args for node in kind.body if isinstance(node, ast.FunctionDef) and node.name == "__init__"):
            defaults = [*[None] * (len(given.args) - len(given.defaults)), *given.defaults, *given.kw_defaults]
            pairs = list(zip(given.args + given.kwonlyargs, defaults, strict=True))[1:]
            found[kind.name] = {argument.arg: ast.unparse(default) if default else "" for argument, default in pairs}
    return found


# ------------------------------------------------------------------------------------------------------------- trainer settings


class Setting(NamedTuple):
    c_name: str
    meaning: str
    defaults: dict[str, str]
    """The default as source text, for each method that has the setting."""


def methods_of(root: pathlib.Path) -> dict[str, dict[str, str]]:
    """Returns the arguments of each method: its own, and those of the group of common settings that it names."""
    nodes = ast.parse((root / PACKAGE / "torch/_trainer/_common_settings.py").read_text()).body
    table = next(node.value for node in nodes if isinstance(node, ast.AnnAssign) and isinstance(node.value, ast.Dict))
    common = {ast.literal_eval(key): ast.unparse(value) for key, value in zip(table.keys, table.values, strict=True) if key}
    groups: dict[str, dict[str, str]] = {"TypedDict": {}}
    for kind in (node for node in nodes if isinstance(node, ast.ClassDef)):
        names = [ast.unparse(node.target) for node in kind.body if isinstance(node, ast.AnnAssign)]
        groups[kind.name] = groups[ast.unparse(kind.bases[0])] | {name: common[name] for name in names}
    module = root / PACKAGE / "torch/_trainer/_methods.py"
    named = re.findall(r"Unpack\[(\w+)\]", module.read_text())
    return {method: own | groups[group] for (method, own), group in zip(signatures(module).items(), named, strict=True)}


def settings_of(root: pathlib.Path) -> dict[str, Setting]:
    methods, module = methods_of(root), runpy.run_path(str(root / PACKAGE / "torch/_base/_settings.py"))
    settings = {}
    for name, (c_name, meaning) in module["SETTINGS"].items():
        defaults = {method: arguments[name] for method, arguments in methods.items() if name in arguments}
        settings[name] = Setting(c_name, meaning, defaults)
    return settings


def settings_problems(root: pathlib.Path) -> Iterator[str]:
    settings = settings_of(root)
    for name in sorted({name for arguments in methods_of(root).values() for name in arguments} - set(settings)):
        yield f"the setting {name} has no description. Add it to SETTINGS"
    for name in (name for name, setting in settings.items() if not setting.defaults):
        yield f"no method has the setting {name}. Remove it from SETTINGS"
    stated = {setting.c_name for setting in settings.values() if setting.c_name} | set(ONLY_IN_C)
    fields = set(c_fields(root, "pcclTrainerConfig_t")) - SET_BY_INIT
    for name in sorted(stated - fields - {f"reduce->{name}" for name in c_fields(root, "pcclReduceOptions_t")}):
        yield f"pcclTrainerConfig_t has no field {name}. Correct SETTINGS or ONLY_IN_C"
    for name in sorted(fields - {name.partition("->")[0] for name in stated}):
        yield f"the field {name} of pcclTrainerConfig_t has no description. Add it to SETTINGS or ONLY_IN_C"


def methods_cell(methods: list[str], every: list[str]) -> str:
    """The shortest of: a list of the methods, and a group with its exceptions."""
    texts = [", ".join(methods)]
    for title, group in (("all", every), ("averaging", [name for name in every if name not in {"Local", *GOSSIP}])):
        if set(methods) <= set(group):
            missing = ", ".join(name for name in group if name not in methods)
            texts.append(f"{title} except {missing}" if missing else title)
    return min(texts, key=lambda text: len(text.split()))


def default_cell(defaults: dict[str, str]) -> str:
    """The default of the first method, then the methods whose defaults differ."""
    methods: dict[str, list[str]] = {}
    for method, source in defaults.items():
        member = re.fullmatch(r"[A-Z]\w+\.(\w+)", source)
        methods.setdefault(f'"{member[1].lower()}"' if member else source or "required", []).append(method)
    first, *others = methods
    return "; ".join([first, *(f"{', '.join(methods[value])}: {value}" for value in others)])


def settings_page(root: pathlib.Path) -> str:
    every = list(methods_of(root))
    recommended: list[tuple[str, ...]] = []
    others: list[tuple[str, ...]] = []
    for name, (c_name, meaning, defaults) in settings_of(root).items():
        rows = recommended if RECOMMENDED in defaults else others
        in_c = "none" if not c_name else f"`{c_name}`" + (" (milliseconds)" if c_name.endswith("_ms") else "")
        rows.append((f"`{name}`", in_c, default_cell(defaults), methods_cell(list(defaults), every), meaning))
    for name, meaning in ONLY_IN_C.items():
        recommended.append(("none", f"`{name}`", "0", "all", meaning))
    head = ("Python", "C", "default", "methods", "meaning")
    return SETTINGS_PAGE.format(command=COMMAND, recommended=table(head, *recommended), others=table(head, *others))


# -------------------------------------------------------------------------------------------------------- environment variables


def variables_in_code(root: pathlib.Path) -> dict[str, str]:
    """The variables that the product reads or sets, each with the text of the files that do so."""
    found: dict[str, str] = {}
    for path in sorted(path for folder in SOURCES for path in (root / folder).rglob("*")):
        is_script = path.suffix == ".service" or path.parent.name == "notices"
        is_code = path.suffix in (".c", ".cc", ".cu", ".h", ".py")
        if not (is_script or is_code) or path.relative_to(root).as_posix().startswith(NOT_SHIPPED):
            continue
        text = path.read_text()
        names = set(IN_SCRIPTS.findall(text)) if is_script else {ours or other for ours, other in IN_CODE.findall(text)}
        for name in names | ({"TMPDIR"} if READS_TMPDIR.search(text) else set()):
            found[name] = found.get(name, "") + text
    return found


def environment_problems(root: pathlib.Path) -> Iterator[str]:
    used = variables_in_code(root)
    arguments = signatures(root / PACKAGE / "_communicator.py")["Communicator"]
    fields = c_fields(root, "pcclCommConfig_t")
    for name in sorted(set(used) - set(VARIABLES)):
        yield f"the variable {name} has no description. Add it to VARIABLES"
    for name, (default, _, argument, c_name) in VARIABLES.items():
        if name not in used:
            yield f"no source uses the variable {name}. Remove it from VARIABLES"
            continue
        for value in re.findall(r"`~?(.+?)`", default):
            if value not in used[name]:
                yield f"no source that uses {name} has its default {value}. Correct VARIABLES"
        if argument and argument not in arguments:
            yield f"pccl.Communicator has no argument {argument}. Correct {name} in VARIABLES"
        if argument and (c_name or argument) not in fields:
            yield f"pcclCommConfig_t has no field {c_name or argument}. Correct {name} in VARIABLES"


def environment_page() -> str:
    rows = []
    for name, (default, meaning, argument, c_name) in VARIABLES.items():
        override = (f"`{argument}`" if argument else "") + (f" (C: `{c_name}`)" if c_name else "")
        rows.append((f"`{name}`", default, override, meaning))
    return ENVIRONMENT_PAGE.format(command=COMMAND, table=table(("variable", "default", "argument", "meaning"), *rows))


# -------------------------------------------------------------------------------------------------------------------- both pages


def pages(root: pathlib.Path) -> dict[pathlib.Path, str]:
    return {root / "docs/reference/settings.md": settings_page(root), root / "docs/reference/environment.md": environment_page()}


def problems(root: pathlib.Path, write: bool = False) -> list[str]:
    """Pages are written or compared only if the descriptions fit the code."""
    if found := [*settings_problems(root), *environment_problems(root)]:
        return found
    for page, text in pages(root).items():
        if write:
            page.write_text(text)
        elif not page.exists() or page.read_text() != text:
            found.append(f"{page.relative_to(root)} differs from the code. Run `{COMMAND}`")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="write the pages instead of comparing them")
    found = problems(pathlib.Path(__file__).resolve().parents[2], parser.parse_args().write)
    for problem in found:
        print(problem, file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
