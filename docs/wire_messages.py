"""Writes the page with the fields of the control messages, from the structs of the sources and their visit() functions."""

import pathlib
import re
import textwrap

# The lookahead also finds a struct inside another one.
STRUCT = re.compile(r"^( *)struct (\w+) \{\n(?=(.*?)^\1\};)", re.MULTILINE | re.DOTALL)
VISIT = re.compile(r"void visit\(V &v?, (\w+) &m?\) \{(.*?)\}", re.DOTALL)
MEMBER = re.compile(r"^([\w:]+(?:<.*?>)?) (\w+(?: = [^;]*|\{[^;]*\}|, [^;]*)?);(?: *///< (.*))?$")
INTRODUCTION = """# Fields of the messages

This page is generated from `src/wire`.
Each table has the fields in the order in which they travel.
[The protocol](protocol.md#control-messages) has the framing, the encoding of each type, and the rules.
"""


def members_of(body: str) -> dict[str, tuple[str, str]]:
    """Returns the type and the comment of each member of a struct."""
    members: dict[str, tuple[str, str]] = {}
    comment = ""
    for line in body.splitlines():
        if line.startswith("/// "):
            comment += line.removeprefix("///")
            continue
        if found := MEMBER.match(line):
            for name in re.findall(r"(?:^|, )([a-z_]\w*)", found[2]):
                members[name] = (found[1].replace("std::", ""), (found[3] or comment).strip())
        comment = ""
    return members


def page(root: pathlib.Path) -> str:
    """Fails if a field that travels has no declaration."""
    sources = "\n".join(path.read_text() for path in sorted((root / "src").rglob("*.h")) if path.parent.name in ("base", "op"))
    wire = "\n".join(path.read_text() for path in sorted((root / "src/wire").glob("*.h")))
    structs = {name: members_of(textwrap.dedent(body)) for _, name, body in STRUCT.findall(sources + "\n" + wire)}
    fields = {name: re.findall(r"\bm\.([\w.]+)", body) for name, body in VISIT.findall(wire)}

    def section(title: str, struct: str) -> str:
        rows = []
        for field in fields[struct]:
            kind, comment = struct, ""
            for part in field.split("."):
                if part not in structs.get(kind, {}):
                    raise SystemExit(f"cannot describe {struct}.{field}: {kind} declares no {part}. Declare it on one line")
                kind, comment = structs[kind][part]
            rows.append(f"| `{field}` | `{kind}` | {re.sub(r'([|<*])', r'\\\1', comment)} |")
        table = "\n".join(["| field | type | meaning |", "|---|---|---|", *rows]) if rows else "It has no fields."
        return f"### {title}\n\n{table}\n"

    parts = [INTRODUCTION]
    described = set()
    for variant, title in (("ToMaster", "Peer to master"), ("ToPeer", "Master to peer")):
        names = re.findall(r"\w+", re.findall(rf"using {variant} =\s+std::variant<(.*?)>;", wire, re.DOTALL)[0])
        parts += [f"## {title}\n", *(section(f"{number} {name}", name) for number, name in enumerate(names))]
        described.update(names)
    parts += ["## Parts of messages\n", *(section(name, name) for name in sorted(set(fields) - described))]
    return "\n".join(parts)
