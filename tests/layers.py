"""Checks the rules of the layers and of tidiness; run by ctest. Prints one line per breach and fails if there is one.

The layers have an order, and each includes only those before it. Neither of master and peer includes the other. The folders of peer, train and
pccl.torch have orders of their own. Further rules:
protocol does not use kernel; train reaches a communicator only through the C interface and FOR_TRAINERS; each library that we depend on belongs to one layer;
and the layers that decide contain no clock, socket, thread, random source or logging, so that a whole run can be simulated.
Only system, which counts as a part of base, includes the headers of a system, calls it, or asks for which one it is compiled.

Usage: layers.py [root of the repository]; layers.py --self-test
"""

import ast
import pathlib
import re
import sys
import tempfile

from class_sizes import class_sizes

LAYERS = ["base", "op", "wire", "topology", "collective", "protocol", "kernel", "device", "codec", "net", "tls", "master", "peer", "api", "train"]
# The folders of peer have an order too; "" is peer itself. Those in one set do not include each other.
PARTS = [{"memory"}, {"trace"}, {"link"}, {"control", "transfer", "ops"}, {"relay"}, {""}]
# The order of the folders of train, as in PARTS. The methods come before the trainer, so they cannot reach it.
TRAIN_PARTS = [{"simd", "epochs"}, {"state"}, {"settings"}, {"compute", "run"}, {"average", "checkpoint", "program", "schedule"}, {"catch_up"},
               {"core"}, {"methods"}, {"methods/outer", "methods/gossip"}, {"methods/fixed", "methods/adaptive"}, {"trainer"}, {"interface"}]
# The schedules only decide. They may include no other file of run and compute than these.
SCHEDULES, FOR_SCHEDULES = "train/schedule/", ("train/run/clock.h", "train/compute/auto_rule.h")
TORCH = "bindings/python/pccl/torch"
# The order of the folders of pccl.torch, as in PARTS. Its only other module is __init__.
TORCH_PARTS = [{"_base"}, {"_backend", "_model"}, {"_trainer"}, {"_checkpoint"}, {"_hooks", "_loop"}, {"_frameworks"}, {"__init__"}]
# Only this module of the Python package reads the stack, tracebacks or the heap.
INTROSPECTS = f"{TORCH}/_base/_introspection.py"
INTROSPECTION = {"_getframe", "_current_frames", "currentframe", "getouterframes", "walk_stack", "walk_tb", "extract_stack", "tb_frame",
                 "f_back", "f_locals", "f_globals", "get_objects", "get_referrers", "get_referents", "co_code"}
EXEMPT = "tools/dev/lint_exempt.txt"
OF_PEER = re.compile(r"(^|\.)_?(peer|participant|loop|checkpointer)$")
# The second has the private names of Lightning's own loops.
WITH_PRIVATE_USES = ("_participant.py", "_private.py")
# Other modules use at most this many members of a Loop, and assign no field of it or of a Role.
LOOP_FILES, MOST_OF_LOOP, HAS_OWN_FIELDS = ("_loop_state.py", "_epoch_loop.py"), 21, re.compile(r"(^|\.)_?(loop|role)$")
# The fields and methods of the ten largest classes. The numbers may only fall, and no other class may exceed the smallest sum.
LARGEST_CLASSES = {
    ("src/protocol/master.h", "Master"): (42, 146),
    ("src/protocol/peer.h", "Peer"): (70, 139),
    ("src/peer/link/link.h", "Link"): (65, 91),
    ("src/peer/runtime.h", "Runtime"): (51, 98),
    ("src/train/methods/adaptive/adaptive_method.h", "AdaptiveMethod"): (28, 96),
    ("src/train/run/run_membership.h", "RunMembership"): (39, 59),
    ("src/peer/ops/engine.h", "Engine"): (28, 59),
    ("bindings/python/pccl/torch/_loop/_loop_state.py", "Loop"): (33, 53),
    ("src/train/schedule/adaptive_schedule.h", "AdaptiveSchedule"): (23, 63),
    ("src/peer/transfer/message_transfer.h", "MessageTransfer"): (10, 75),
}
PURE = {"op", "wire", "topology", "collective", "protocol"}
PUBLIC_EVERYWHERE = {"pccl/address.h", "pccl/status.h", "pccl/ports.h"}
FOR_TRAINERS = ("api/trainer_calls.h", "wire/fetch_calls.h")
USES_THE_C_INTERFACE = {"api", "train"}

# Start of an included path -> the layer that may include it. ALSO has exceptions: train has vector loops of its own,
# device needs the constants of the hash, and peer writes traces as JSON.
OWNERS = {
    "uv.h": "master", "uv/": "master", "asio": "peer", "boost/": "peer", "spdlog/": "base", "fmt/": "base", "xxhash.h": "kernel",
    "xxh3.h": "kernel", "hwy/": "kernel", "cuda": "device", "immintrin.h": "kernel", "arm_neon.h": "kernel", "zstd": "codec",
    "openssl/": "tls", "sodium": "tls", "sqlite3.h": "master", "nlohmann/": "master",
}
ALSO = {"system": {"uv.h"}, "train": {"hwy/", "xxhash.h"}, "device": {"xxhash.h"}, "peer": {"nlohmann/"}}
IMPURE_HEADERS = {
    "atomic", "condition_variable", "ctime", "csignal", "fstream", "future", "iostream", "latch", "barrier", "mutex", "random",
    "semaphore", "shared_mutex", "stop_token", "thread", "time.h", "signal.h", "fcntl.h", "netdb.h", "poll.h", "pthread.h", "unistd.h",
}
IMPURE_FOLDERS = ("sys/", "netinet/", "arpa/", "linux/", "net/", "system/")
IMPURE_WORDS = re.compile(r"\b(steady_clock|system_clock|high_resolution_clock|monotonic_now|clock_gettime|gettimeofday|random_device|"
                          r"getrandom|s?rand|mt19937(?:_64)?|getenv|thread_local|(?:PCCL_LOG|printf|f?puts)\w*)\b(?=\s*[(:;{<]|\s)")

# Ways to a descriptor that other processes inherit, or to a look-up that cannot be given up, and the file that may go it.
DESCRIPTORS = [
    (re.compile(r"::socket\(|\baccept4?\(\w+[.(]|\basync_accept\b"), "system/(posix/descriptors|windows/sockets).cc", "sockets are made by system/descriptors.h"),
    (re.compile(r"\bgetaddrinfo\(|\btcp::resolver\b"), "system/sockets.cc", "names are resolved by net/lookup.h"),
    (re.compile(r"\b[io]?fstream\b"), None, "its file is not close-on-exec; those of system/files.h are"),
]

# The drivers of devices exist only for Linux.
WITH_THE_SYSTEM = ("system/", "device/cuda/", "device/simulated/")
OF_THE_SYSTEM = re.compile(
    r"#\s*include\s*(<((sys|linux|net|netinet|arpa|mach)/|csignal|filesystem|(unistd|fcntl|poll|pthread|dlfcn|link|netdb|ifaddrs|sched|signal|malloc|io|win\w+)\.h)"
    r'|"system/(native|\w+/))|\b(_WIN32|_WIN64|_MSC_VER|__APPLE__|__linux__|__unix__|__MINGW\w+)\b'
    r"|(?<![\w>])::(?!strnlen)[a-z]\w+\(|\bpthread_\w+\(|\bstd::(getenv|fopen|rename)\(")

TEXT = {".c", ".cc", ".h", ".py", ".pyi", ".cmake", ".txt", ".md", ".in", ".map", ".toml", ".json", ".cu", ".sh"}
FOLDERS = ["bench", "bindings", "cmake", "docs", "examples", "include", "src", "tests", "tools"]

INCLUDE = re.compile(r'^\s*#\s*include\s*[<"]([^>"]+)[>"]')
COMMENT_OR_STRING = re.compile(r'//[^\n]*|/\*.*?\*/|"(?:\\.|[^"\\\n])*"', re.DOTALL)


def code_lines(text):
    """The lines without comments; strings emptied except in #include."""
    def blank(match):
        token = match.group()
        if token.startswith('"'):
            line = text[text.rfind("\n", 0, match.start()) + 1:match.start()]
            return token if line.lstrip().startswith("#") else '""'
        return "\n" * token.count("\n")
    return COMMENT_OR_STRING.sub(blank, text).split("\n")


def include_breach(layer, path):
    """Why `layer` must not include `path`, or None."""
    for start, owner in OWNERS.items():
        if path.startswith(start) and layer != owner and start not in ALSO.get(layer, ()):
            return f"only {owner} uses {path}"
    if layer in PURE and (path in IMPURE_HEADERS or path.startswith(IMPURE_FOLDERS)):
        return f"{path} is not for a layer that only decides"
    top = path.split("/")[0]
    layer = "base" if layer == "system" else layer
    if top in ("pccl", "pccl.h", "ccoip.h", "ccoip_inet.h"):
        return None if path in PUBLIC_EVERYWHERE or layer in USES_THE_C_INTERFACE else f"{path} is for {' and '.join(sorted(USES_THE_C_INTERFACE))}"
    if top not in LAYERS or "/" not in path or top == layer or path == "net/if.h":  # that is a header of the system
        return None
    if layer == "train" and top not in ("base", "op", "kernel", "device") and path not in FOR_TRAINERS:
        return f"train uses base, op, kernel, device, {', '.join(FOR_TRAINERS)} and <pccl/...> only, not {path}"
    if LAYERS.index(top) > LAYERS.index(layer) or {top, layer} == {"master", "peer"}:
        return f"{layer} may not use {top}"
    if top == "kernel" and layer == "protocol":
        return "protocol decides and does not compute"
    return None


def part_of_train(path: str) -> str:
    _, *folders, name = path.split("/")
    return "/".join(folders) or name


def train_breach(source: str, included: str) -> str | None:
    ranks = {part: rank for rank, parts in enumerate(TRAIN_PARTS) for part in parts}
    if (own := part_of_train(source)) not in ranks:
        return f"{own} is no part of train: {', '.join(sorted(ranks))}"
    acts = included in IMPURE_HEADERS or included.startswith((*IMPURE_FOLDERS, "train/run/", "train/compute/", "api/", "device/"))
    if source.startswith(SCHEDULES) and acts and included not in FOR_SCHEDULES:
        return f"{included} is not for a folder that only decides"
    other = part_of_train(included) if included.startswith("train/") else own
    return None if own == other or ranks.get(other, len(TRAIN_PARTS)) < ranks[own] else f"{own} of train may not use {included}"


def part_breach(source, included):
    """Why one file of peer or of train must not include another, or None. The paths are relative to src/."""
    if source.startswith("train/"):
        return train_breach(source, included)
    if not (source.startswith("peer/") and included.startswith("peer/")):
        return None
    own, other = ("/".join(path.split("/")[1:-1]) for path in (source, included))
    ranks = {part: rank for rank, parts in enumerate(PARTS) for part in parts}
    if own not in ranks:
        return f"peer/{own} is no folder of peer: {', '.join(sorted(filter(None, ranks)))}"
    return None if own == other or ranks.get(other, len(PARTS)) < ranks[own] else f"peer/{own} may not use {included}"


def check_layers(root):
    sources = root / "src"
    for path in sorted(p for p in sources.rglob("*") if p.suffix in (".cc", ".h", ".c", ".cu")):
        name = path.relative_to(sources).as_posix()
        layer = name.split("/")[0]
        only_decides = layer in PURE or path.is_relative_to(sources / SCHEDULES)
        if layer not in (*LAYERS, "system"):
            yield path, 0, f"is in no layer: {', '.join(LAYERS)}"
            continue
        for number, line in enumerate(code_lines(path.read_text(errors="replace")), 1):
            include = INCLUDE.match(line)
            if include and (why := include_breach(layer, include[1]) or part_breach(name, include[1])):
                yield path, number, why
            elif only_decides and not include and (word := IMPURE_WORDS.search(line)):
                yield path, number, f"{word.group(1)} is not for a layer that only decides"
            if not name.startswith(WITH_THE_SYSTEM) and (found := OF_THE_SYSTEM.search(line)):
                yield path, number, f"{found.group()} belongs in src/system"
            for way, owner, why in DESCRIPTORS:
                if way.search(line) and not re.fullmatch(owner or "", name):
                    yield path, number, why


def imports_of(text: str, package: list[str]) -> list[tuple[int, list[str]]]:
    """The line and the absolute path of each name that a module of `package` imports, including within functions."""
    found = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            found += [(node.lineno, alias.name.split(".")) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            start = package[:len(package) + 1 - node.level] if node.level else []
            found += [(node.lineno, [*start, *(node.module.split(".") if node.module else []), alias.name]) for alias in node.names]
    return found


def private_uses(text: str) -> list[tuple[int, str]]:
    """A module reaches a participant and its loop only through public members, and gives them their types."""
    found = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Attribute) and re.match(r"_[a-z]", node.attr) and OF_PEER.search(ast.unparse(node.value)):
            found.append((node.lineno, f"{ast.unparse(node)} is private"))
        if isinstance(node, ast.arg) and OF_PEER.search(node.arg) and node.annotation and ast.unparse(node.annotation) == "Any":
            found.append((node.lineno, f"the type Any of {node.arg} hides a dependency"))
    return found


def foreign_writes(text: str, name: str, is_of_frameworks: bool) -> list[tuple[int, str]]:
    """A callback reports events, and replaces a function of its framework only through a row of a table."""
    found = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and HAS_OWN_FIELDS.search(ast.unparse(node.value)):
            found += [(node.lineno, f"{ast.unparse(node)} is assigned from outside")] * (name != "_private.py")
        called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
        is_function = re.compile(r"lambda\b|functools\.(partial|wraps)\(").match
        if called in ("setattr", "replaced") and is_of_frameworks and not name.endswith("_patches.py"):
            is_patch = is_function(ast.unparse(node.args[-1])) or (called == "setattr" and not name.endswith("_private.py"))
        elif isinstance(node, ast.Assign) and is_of_frameworks and isinstance(target := node.targets[0], ast.Attribute):
            is_patch = is_function(ast.unparse(node.value)) and ast.unparse(target.value) != "self"
        else:
            is_patch = called == "Patch" and not name.endswith("_patches.py")
        found += [(node.lineno, "a patch belongs in its framework's table")] if is_patch else []
    return found


def packed_assignments(text: str) -> list[tuple[int, str]]:
    """Each field gets its value in a statement of its own. A call can still return the values of several."""
    found = []
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Assign) and (len(node.targets) > 1 or isinstance(node.targets[0], ast.Tuple) and isinstance(node.value, ast.Tuple)):
            if any(isinstance(part, ast.Attribute) for target in node.targets for part in ast.walk(target)):
                found.append((node.lineno, "this line assigns several values. Give each field its own line"))
    return found


def check_loop(root: pathlib.Path) -> list[tuple[pathlib.Path, int, str]]:
    paths = [path for name in LOOP_FILES if (path := root / TORCH / "_loop" / name).exists()]
    kinds = [node for path in paths for node in ast.parse(path.read_text()).body if getattr(node, "name", "").endswith("Loop")]
    names = {node.name for kind in kinds for node in kind.body if isinstance(node, ast.FunctionDef)}
    stores = (node for kind in kinds for node in ast.walk(kind) if isinstance(node, ast.Attribute))
    names |= {node.attr for node in stores if ast.unparse(node.value) == "self"}
    public = sorted(name for name in names if name[0] != "_")
    return [(paths[0], 0, f"a Loop has {len(public)} public members: {', '.join(public)}")] if len(public) > MOST_OF_LOOP else []


def check_role(root: pathlib.Path) -> list[tuple[pathlib.Path, int, str]]:
    """The layers above `_trainer` know a Role only by the groups of calls in _calls.py."""
    paths = [path for path in sorted((root / TORCH).rglob("*.py")) if not path.is_relative_to(root / TORCH / "_trainer")]
    why = "ask for a group of calls from _trainer/_calls.py instead of a Role"
    return [(path, 0, why) for path in paths if re.search(r"\b(Role|_role|_replicas import)\b", path.read_text())]


def check_introspection(root: pathlib.Path) -> list[tuple[pathlib.Path, int, str]]:
    found = []
    for path in sorted(set((root / TORCH).parent.rglob("*.py")) - {root / INTROSPECTS}):
        for node in ast.walk(ast.parse(path.read_text())):
            name = node.attr if isinstance(node, ast.Attribute) else node.name if isinstance(node, ast.alias) else ""
            if name in INTROSPECTION or (name == "stack" and ast.unparse(node) == "inspect.stack"):
                found.append((path, node.lineno, f"{name} reads the stack or the heap. Pass or observe the fact instead"))
    return found


def check_class_sizes(root: pathlib.Path) -> list[tuple[pathlib.Path, int, str]]:
    smallest = min(map(sum, LARGEST_CLASSES.values()))
    sizes = class_sizes(root)
    found = [(root / file, 0, f"has no class {name}. Change LARGEST_CLASSES") for file, name in LARGEST_CLASSES.keys() - sizes.keys()
             if (root / file).exists()]
    for (file, name), size in sizes.items():
        has = f"{name} has {size.fields} fields and {size.methods} methods"
        recorded = LARGEST_CLASSES.get((file, name))
        if recorded is None and sum(size) > smallest:
            found.append((root / file, 0, f"{has}, and a class may have {smallest} in all. Split it"))
        elif recorded and (size.fields > recorded[0] or size.methods > recorded[1]):
            found.append((root / file, 0, f"{has}, and may have {recorded[0]} and {recorded[1]}. Move a job out of it"))
        elif recorded and size != recorded:
            found.append((root / file, 0, f"{has}. Lower its numbers in LARGEST_CLASSES of tests/layers.py"))
    return found


def check_torch(root: pathlib.Path) -> list[tuple[pathlib.Path, int, str]]:
    ranks = {part: rank for rank, parts in enumerate(TORCH_PARTS) for part in parts}
    older = (root / EXEMPT).read_text().splitlines() if (root / EXEMPT).exists() else []
    found = []
    for path in sorted((root / TORCH).rglob("*.py")):
        if path.relative_to(root).as_posix() not in older:
            found += [(path, *packed) for packed in packed_assignments(path.read_text())]
        names = path.relative_to(root / TORCH).with_suffix("").parts
        if (own := names[0]) not in ranks or (len(names) == 1 and own != "__init__"):
            found.append((path, 0, f"is in no folder of pccl.torch: {', '.join(list(ranks)[:-1])}"))
            continue
        found += [(path, *write) for write in foreign_writes(path.read_text(), path.name, own == "_frameworks")]
        if path.name not in WITH_PRIVATE_USES:
            found += [(path, *use) for use in private_uses(path.read_text())]
        for number, imported in imports_of(path.read_text(), ["pccl", "torch", *names[:-1]]):
            other = folder if (folder := "".join(imported[2:3])) in ranks else "__init__"
            if imported[:2] == ["pccl", "torch"] and other != own and ranks[other] >= ranks[own]:
                found.append((path, number, f"{own} may not use {'.'.join(imported)}"))
    return found


def check_tidiness(root):
    for folder in FOLDERS:
        for path in sorted((root / folder).rglob("*")):
            if path.suffix not in TEXT or "__pycache__" in path.parts or not path.is_file():
                continue
            lines = path.read_text(errors="replace").split("\n")
            for number, line in enumerate(lines, 1):
                if "\t" in line:
                    yield path, number, "a tab"
                if line != line.rstrip():
                    yield path, number, "blanks at the end of the line"


def breaches(root):
    checks = check_layers, check_torch, check_loop, check_role, check_introspection, check_class_sizes, check_tidiness
    for path, line, why in (breach for check in checks for breach in check(root)):
        yield f"{path.relative_to(root)}{f':{line}' if line else ''}: {why}"


def self_test():
    """Every rule finds its breach, and allowed code passes."""
    wrong = {
        f"{TORCH}/_loose.py": "",
        f"{TORCH}/_other/a.py": "",
        f"{TORCH}/_model/a.py": "from .._loop._participant import Participant\n",
        f"{TORCH}/_model/b.py": "def f():\n    from .. import _trainer\n",
        f"{TORCH}/_model/c.py": "import pccl.torch\n",
        f"{TORCH}/_loop/a.py": "from pccl.torch._hooks import _reduction\n",
        f"{TORCH}/_loop/b.py": "self._peer._role.close()\n",
        f"{TORCH}/_loop/c.py": "def f(peer: Any): ...\n",
        f"{TORCH}/_loop/d.py": "self._role.completes = True\n",
        f"{TORCH}/_loop/_loop_state.py": "class Loop:\n" + "".join(f"    def f{number}(self): ...\n" for number in range(MOST_OF_LOOP + 1)),
        f"{TORCH}/_loop/f.py": "self.size, self.given = 1, 0\n",
        f"{TORCH}/_loop/g.py": "self.size = self.given = 0\n",
        f"{TORCH}/_loop/e.py": "self._role._library.close()\n",
        f"{TORCH}/_checkpoint/a.py": "from .._trainer._role import Role\n",
        f"{TORCH}/_checkpoint/b.py": "caller = sys._getframe(1)\n",
        "bindings/python/pccl/b.py": "from gc import get_objects\n",
        "bindings/python/pccl/a.py": "class A:\n    def f(self):\n" + "".join(f"        self.a{number} = 0\n" for number in range(99)),
        "src/base/large.h": "class A {\n" + "".join(f"    int f{number}() const {{ return a{number}; }}\n    int a{number} = g(1, 2);\n" for number in range(50)) + "};\n",
        "src/peer/ops/engine.h": "class Engine {\n" + "".join(f"    int a{number};\n" for number in range(30)) + "};\n",
        "src/peer/link/link.h": "class Link {\n    int a;\n};\n",
        "src/peer/runtime.h": "class Renamed {};\n",
        f"{TORCH}/_frameworks/a.py": "self._loop.stop_cause, other = 1, 2\n",
        f"{TORCH}/_frameworks/b.py": "setattr(trainer, 'log', own)\n",
        f"{TORCH}/_frameworks/c.py": "trainer.log = lambda: None\n",
        f"{TORCH}/_frameworks/d.py": "replaced(trainer, 'log', functools.partial(own))\n",
        f"{TORCH}/_frameworks/e.py": "Patch('stage', '', 'log', '_log')\n",
        f"{TORCH}/_model.py": "from ._training import _role\n",
        "src/base/a.h": '#include "wire/codec.h"\n',
        "src/wire/b.cc": "#include <uv.h>\n",
        "src/wire/c.cc": '#include "kernel/reduce.h"\n',
        "src/protocol/d.cc": "#include <thread>\n",
        "src/protocol/e.cc": "auto t = std::chrono::steady_clock::now();\n",
        "src/protocol/f.cc": "int x = rand();\n",
        "src/protocol/g.cc": 'void f() { PCCL_LOG_WARN("lost"); }\n',
        "src/master/h.cc": '#include "peer/ops/engine.h"\n',
        "src/peer/i.cc": '#include "master/server.h"\n',
        "src/train/state/a.cc": '#include "train/compute/arithmetic.h"\n',
        "src/train/methods/fixed/a.cc": '#include "train/methods/adaptive/pace.h"\n',
        "src/train/methods/gossip/a.cc": '#include "train/trainer/trainer.h"\n',
        "src/train/loose.cc": "#include <vector>\n",
        "src/train/schedule/a.cc": '#include "train/run/collectives.h"\n',
        "src/train/schedule/b.cc": "auto t = std::chrono::steady_clock::now();\n",
        "src/train/run/j.cc": '#include "peer/ops/engine.h"\n',
        "src/peer/k.cc": "#include <hwy/highway.h>\n",
        "src/peer/l.cc": "#include <pccl/pccl.h>\n",
        "src/other/m.cc": "\n",
        "src/base/n.cc": "int a;\t\n",
        "tests/o.py": "pass \n",
        "src/topology/q.cc": "std::random_device d;\n",
        "src/collective/r.cc": "#include <sys/socket.h>\n",
        "src/base/s.cc": '#include "op/element.h"\n',
        "src/peer/t.cc": "int s = ::socket(AF_INET, SOCK_STREAM, 0);\n",
        "src/peer/u.cc": "acceptor.async_accept(f);\n",
        "src/peer/v.cc": "asio::ip::tcp::resolver resolver(io);\n",
        "src/train/w.cc": "std::ifstream file(path);\n",
        "src/protocol/y.cc": '#include "net/stream.h"\n',
        "src/peer/link/a.cc": '#include "peer/ops/engine.h"\n',
        "src/peer/ops/b.cc": '#include "peer/control/control.h"\n',
        "src/peer/transfer/c.cc": '#include "peer/ops/request.h"\n',
        "src/peer/control/d.cc": '#include "peer/runtime.h"\n',
        "src/peer/other/e.cc": '#include "peer/link/lane.h"\n',
        "src/net/a.cc": "#include <unistd.h>\n",
        "src/net/b.cc": "#ifdef _WIN32\n",
        "src/net/c.cc": "int pid = ::getpid();\n",
        "src/net/d.cc": '#include "system/native.h"\n',
        "src/system/e.cc": '#include "net/stream.h"\n',
        "src/wire/f.cc": '#include "system/files.h"\n',
        "src/master/x.cc": "int s = ::accept(listener.get(), nullptr, nullptr);\n",
    }
    right = {
        f"{TORCH}/_loop/a.py": "import torch\nfrom ... import _pccl\nfrom .._model._model import Model\nfrom . import b\n",
        f"{TORCH}/_trainer/a.py": "from ._role import Role\n",
        INTROSPECTS: "caller = sys._getframe(1)\n",
        "src/wire/a.cc": '#include "op/element.h"\n#include "base/ids.h"\n// a thread, #include <thread>, rand()\nint operand(int);\n',
        "src/protocol/b.cc": 'const char *words = "steady_clock is named here";\nint brand(int);\n#include "base/log.h"\nLogLevel level;\n',
        "src/master/c.cc": '#include <uv.h>\n#include <thread>\n#include "protocol/master.h"\n',
        "src/api/d.cc": '#include "master/server.h"\n#include "peer/peer.h"\n#include <pccl/pccl.h>\n',
        "src/train/methods/fixed/a.cc": '#include "train/core/model.h"\n#include "train/schedule/rounds.h"\n',
        "src/train/run/e.cc": "#include <pccl/train.h>\n#include <hwy/highway.h>\n#include \"base/result.h\"\n",
        "src/system/posix/descriptors.cc": "int s = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);\n",
        "src/peer/ops/h.cc": '#include "peer/link/lane.h"\n#include "peer/ops/request.h"\n#include "net/stream.h"\n',
        "src/peer/i.cc": '#include "peer/ops/engine.h"\n#include "peer/io_thread.h"\n',
        "src/peer/g.cc": "if (!accepting_) accept();\nvoid on_accept(Lane &lane);\n",
        "src/base/f.cc": "#include <spdlog/logger.h>\n#include <pccl/status.h>\n",
    }
    with tempfile.TemporaryDirectory(prefix="pccl-layers-") as folder:
        for index, (files, expected) in enumerate([(wrong, set(wrong)), (right, set())]):
            root = pathlib.Path(folder) / str(index)
            for name, text in files.items():
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_text(text)
            found = {line.split(":")[0] for line in breaches(root)}
            if found != expected:
                return [f"self-test: {name} should {'' if name in expected else 'not '}be reported" for name in sorted(found ^ expected)]
    return []


def main():
    if sys.argv[1:] == ["--self-test"]:
        problems = self_test()
    else:
        problems = list(breaches(pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else pathlib.Path(__file__).parent.parent).resolve()))
    print("\n".join(problems) or "ok")
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
