"""Counts the fields and methods of the product's classes, in Python and in C++. tests/layers.py has the limits.

Usage: class_sizes.py [root of the repository], which prints the twenty largest classes.
"""

import ast
import pathlib
import re
import sys
from typing import NamedTuple

PRODUCT = ("src", "tools", "bindings/python/pccl", "bindings/python/src")
COMMENT_OR_DIRECTIVE = r"//[^\n]*|/\*.*?\*/|^\s*#[^\n]*"
LITERAL = r"""R"(\w*)\(.*?\)\1"|"(?:\\.|[^"\\\n])*"|(?<!\w)'(?:\\.|[^'\\\n])'"""
NOT_CODE = re.compile(f"{COMMENT_OR_DIRECTIVE}|{LITERAL}", re.DOTALL | re.MULTILINE)
CLASS_HEAD = re.compile(r"(?<!enum )\b(?:class|struct)\s+([\w:]+)(?:\s+final)?\s*(?::[^;{()]*)?\{")
NO_MEMBER = re.compile(r"(template\s*)?(using|typedef|friend|enum|class|struct|union|static_assert)\b")


class Size(NamedTuple):
    fields: int
    methods: int


def size_in_python(kind):
    """A field is a name that the class assigns, in its body or through `self`."""
    methods = {node.name for node in kind.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    assignments = [node for node in kind.body if isinstance(node, ast.Assign | ast.AnnAssign)]
    names = [node for assignment in assignments for node in ast.walk(assignment) if isinstance(node, ast.Name)]
    attributes = [node for node in ast.walk(kind) if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self"]
    fields = {getattr(node, "id", None) or node.attr for node in names + attributes if isinstance(node.ctx, ast.Store)}
    return Size(len(fields - methods), len(methods))


def outline(code, start):
    """Returns the body of the class that begins at `start`, without the text inside its braces and parentheses."""
    kept = []
    depth = 0
    for index in range(start, len(code)):
        character = code[index]
        depth -= character in ")}"
        if depth < 0:
            break
        if depth == 0:
            kept.append(character)
        depth += character in "({"
    return "".join(kept)


def size_in_cpp(body):
    """Each overload counts as a method, and each name of a declaration as a field."""
    body = re.sub(r"\b(public|protected|private):", "", body)
    body = re.sub(r"\boperator\s*(\(\)|[^\w\s(]+)", "an_operator", body)
    removed = 1
    while removed:
        body, removed = re.subn(r"<[^<>;]*>", "", body)
    # The body of a function ends its declaration, as a semicolon does.
    body = re.sub(r"(\(\)[^;={}]*(?:\{\}\s*,[^;={}]*)*(?:\{\}\s*)?\{\})(?!\s*,)", r"\1;", body)
    declarations = [text.strip() for text in body.split(";") if text.strip() and not NO_MEMBER.match(text.strip())]
    methods = [text for text in declarations if "()" in text.split("=")[0]]
    return Size(sum(text.count(",") + 1 for text in declarations if text not in methods), len(methods))


def class_sizes(root):
    """Returns the size of each class, by its file and name."""
    sizes = {}
    for path in sorted(path for folder in PRODUCT for path in (root / folder).rglob("*")):
        name = path.relative_to(root).as_posix()
        if path.suffix == ".py":
            kinds = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.ClassDef)]
            # The constants of an enumeration are no fields.
            kinds = [kind for kind in kinds if not any(re.search("Enum|Flag", ast.unparse(base)) for base in kind.bases)]
            sizes |= {(name, kind.name): size_in_python(kind) for kind in kinds}
        elif path.suffix in (".h", ".cc"):
            code = NOT_CODE.sub("", path.read_text(errors="replace"))
            sizes |= {(name, head[1]): size_in_cpp(outline(code, head.end())) for head in CLASS_HEAD.finditer(code)}
    return sizes


if __name__ == "__main__":
    found = class_sizes(pathlib.Path(sys.argv[1]) if sys.argv[1:] else pathlib.Path(__file__).parents[1])
    for (file, kind), size in sorted(found.items(), key=lambda item: -sum(item[1]))[:20]:
        print(f"{size.fields:4} fields {size.methods:4} methods  {kind} in {file}")
