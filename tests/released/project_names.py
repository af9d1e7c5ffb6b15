"""The names that scripts use to build and start things, as the source tree defines them. project-names.txt has one per line."""

import ast
import re

from release import read_list, write_list

LIST = "project-names.txt"
LIBRARY = [f"{folder}/**/*.{ending}" for folder in ("src", "tools", "bindings/python/pccl") for ending in ("cc", "h", "py")]
# kind: (files, an expression whose group is the name)
NAMES = {
    "make-target": (["Makefile"], r"^([a-z][\w-]*):"),
    "make-variable": (["Makefile"], r"\$\((?!MAKE)([A-Z_]+)\)"),
    "cmake-option": (["CMakeLists.txt", "cmake/*.cmake"], r"^\s*(?:option\(|set\((?=.* CACHE ))(PCCL_\w+)"),
    "cmake-preset": (["CMakePresets.json"], r'"name": "(?!base")([\w-]+)"'),
    "environment-variable": (LIBRARY, r'"(PCCL_[A-Z_]+|XDG_STATE_HOME|STATE_DIRECTORY)"'),
    "python-script": (["pyproject.toml"], r'^([\w-]+) = "pccl[\w.]*:\w+"'),
}
PROGRAMS = ("bench/*.c", "bench/*.py", "examples/*/*.py", "tests/stress/**/*.py", "bindings/python/pccl/master.py")


def strings_in(nodes):
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]


def keys_of_tables(scripts):
    """The keys of each dictionary that the scripts assign to a name."""
    nodes = [node for script in scripts for node in ast.parse(script.read_text()).body if isinstance(node, ast.Assign)]
    return {ast.unparse(node.targets[0]): strings_in(node.value.keys) for node in nodes if isinstance(node.value, ast.Dict)}


def options_of(script, tables):
    """The options that a script gives to argparse, and `OPTION VALUE` for each choice that it lists there or in a table."""
    for call in ast.walk(ast.parse(script.read_text())):
        if isinstance(call, ast.Call) and re.fullmatch(r"add|.*\.add_argument", ast.unparse(call.func)):
            given = [keyword.value for keyword in call.keywords if keyword.arg == "choices"]
            choices = [tables.get(ast.unparse(node)) or strings_in(ast.walk(node)) for node in given]
            for name in strings_in(call.args):
                if name.startswith("-"):
                    yield from [name, *(f"{name} {choice}" for listed in choices for choice in listed)]


def used_scripts(script):
    """The scripts of the same folder that a script imports or runs. They can define its options."""
    names = re.findall(r'(?:^import |^from |run_module\(")(\w+)', script.read_text(), re.MULTILINE)
    return [path for name in names if (path := script.with_name(f"{name}.py")).exists()]


def files(source, patterns):
    return sorted(path for pattern in patterns for path in source.glob(pattern))


def names_in(source, with_used_scripts):
    for kind, (patterns, expression) in NAMES.items():
        for path in files(source, patterns):
            yield from (f"{kind} {name}" for name in re.findall(expression, path.read_text(), re.MULTILINE))
    for path in files(source, PROGRAMS):
        program = f"program {path.relative_to(source)}"
        if re.search(r'"__main__"|main\(|#include ".*\.c"|sys\.argv', path.read_text()):
            yield program
            scripts = [path, *(used_scripts(path) if with_used_scripts else [])] if path.suffix == ".py" else []
            tables = keys_of_tables(scripts) if with_used_scripts else {}
            yield from (f"{program} {option}" for script in scripts for option in options_of(script, tables))


def record(build, release):
    write_list(release / LIST, sorted(set(names_in(build.source, with_used_scripts=False))))


def breaks(build, release):
    today = set(names_in(build.source, with_used_scripts=True))
    return (f"the tree no longer has: {line}" for line in read_list(release / LIST) if line not in today)
