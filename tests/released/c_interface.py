"""The C interface. c-interface.txt has one fact per line, below the header that declares it:

    header    NAME INCLUDED...      a public header, and the public headers that it includes
    macro     NAME
    value     NAME NUMBER           an enumerator, or a macro that is a number
    type      NAME                  also `struct NAME` and `enum NAME`
    size      TYPE == BYTES         `>=` for a structure that can grow, because it begins with `struct_size`
    field     TYPE NAME OFFSET DECLARATION
    callback  DECLARATION           the type of a pointer to a function
    function  PROTOTYPE

Each fact becomes one line of C that compiles only if the fact holds. Sizes and offsets are those of 64-bit Linux.
"""

import re

from release import output_of, read_list, run, scratch, write_list

LIST = "c-interface.txt"
WARNINGS = ("-pedantic", "-Wall", "-Wextra", "-Werror")
NOT_PROMISED = re.compile(r"\w+_H|\w+_|PCCL_VERSION_\w+|PCCL_STATUS_ENUMERATOR|PCCL_TWO_NAMES|PCCL_OLD_NAME_OF_\w+")


def declared_name(declaration):
    found = re.search(r"\(\*(\w+)\)|(\w+)\s*(?:\[.*\])?$", declaration)
    return found[1] or found[2]


def preprocess(build, header):
    """{public header: its text without comments} of a header and those that it includes. Definitions of macros stay."""
    include, texts, current = build.source / "include", {}, None
    for line in output_of(build.cc, "-std=c99", "-E", "-dD", "-I.", header, cwd=include).splitlines():
        if marker := re.match(r'# \d+ "(?:\./)?(.*)"', line):
            current = None if marker[1].startswith(("/", "<")) else marker[1]
        if current:
            texts[current] = texts.get(current, "") + ("" if marker else line + "\n")
    return texts


def facts_in(text):
    """The facts of one preprocessed header. A C expression in braces takes the place of each number."""
    for name, body in re.findall(r"^#define (\w+)(.*)", text, re.MULTILINE):
        if not NOT_PROMISED.fullmatch(name):
            yield f"value {name} {{{name}}}" if re.fullmatch(r" (\d+U?|\w+_MAX)", body) else f"macro {name}"
    code = " ".join(re.sub(r"^#.*|__attribute__\(\(.*?\)\)\)", "", text, flags=re.MULTILINE).split())
    code = re.sub(r"__extension__ union \{(.*?)\};", r"\1", code).replace("_Bool", "bool")
    for kind, tag, body, name in re.findall(r"typedef (enum|struct) (\w+) \{(.*?)\} (\w+);", code):
        yield from (f"type {name}", f"type {kind} {tag}")
        yield f"size {name} {'>=' if 'struct_size;' in body else '=='} {{sizeof({name})}}"
        if kind == "enum":
            enumerators = re.findall(r"(?:^|,) ?(\w+)", body)
            yield from (f"value {each} {{{each}}}" for each in enumerators if not NOT_PROMISED.fullmatch(each))
            continue
        for declaration in filter(None, map(str.strip, body.split(";"))):
            field = declared_name(declaration)
            yield f"field {name} {field} {{offsetof({name}, {field})}} {declaration}"
    for declaration in re.findall(r"typedef ([^{};]*);", code):
        yield f"callback {declaration}" if "(*" in declaration else f"type {declared_name(declaration)}"
    for prototype in re.findall(r"(?:^|(?<=; ))(?!typedef)([\w *]+\bpccl\w+\([^;]*\));", code):
        yield f"function {prototype}"


def includes(headers):
    return "".join(f"#include <{header}>\n" for header in headers)


def record(build, release):
    include = build.source / "include"
    headers, lines = sorted(path.relative_to(include).as_posix() for path in include.rglob("*.h")), []
    for header in headers:
        texts = preprocess(build, header)
        lines += [" ".join(["header", header, *sorted(texts.keys() - {header})]), *facts_in(texts[header])]
    expressions = re.findall(r"\{(.*?)\}", "\n".join(lines))
    prints = "".join(f'printf("%lld\\n", (long long)({expression}));\n' for expression in expressions)
    with scratch() as folder:
        (folder / "numbers.c").write_text(includes([*headers, "stddef.h", "stdio.h"]) + f"int main(void) {{\n{prints}}}\n")
        output_of(build.cc, f"-I{include}", "numbers.c", "-o", "numbers", cwd=folder)
        numbers = dict(zip(expressions, output_of(folder / "numbers").split(), strict=True))
    write_list(release / LIST, [re.sub(r"\{(.*?)\}", lambda found: numbers[found[1]], line) for line in lines])


def as_code(fact, line):
    """C and C++ that compiles if the fact holds, and otherwise has an error in this line."""
    unique = f"fact_{line}"

    def holds(condition):
        return f"typedef char {unique}_holds[{condition} ? 1 : -1];"

    kind, rest = fact.split(" ", 1)
    if kind == "macro":
        return f"#ifndef {rest}\n#line {line}\n#error\n#endif"
    if kind == "value":
        name, number = rest.split()
        return holds(f"(long long)({name}) == {number}LL")
    if kind == "type":
        # A tag that is unknown would declare a new type, whose size is unknown.
        return holds(f"sizeof({rest})") if " " in rest else f"extern {rest} *{unique};"
    if kind == "size":
        name, comparison = rest.split(" ", 1)
        return holds(f"sizeof({name}) {comparison}")
    if kind == "field":
        structure, name, offset, declaration = rest.split(" ", 3)
        field_type = re.sub(rf"\b{name}\b", f"{unique}_t", declaration, count=1)
        has_type = f"typedef {field_type}; {unique}_t *{unique}({structure} *s) {{ return &s->{name}; }}"
        return holds(f"offsetof({structure}, {name}) == {offset}") + has_type
    if kind == "callback":
        name = declared_name(rest)
        return f"extern {name} {unique}; extern {rest.replace(name, unique, 1)};"
    name = function_name(fact)
    return rest.replace(f"{name}(", f"(*{unique})(", 1) + f" = &{name};"


def function_name(fact):
    return re.search(r"(\w+)\(", fact)[1]


def not_compiled(build, compiler, headers, facts):
    """The facts that do not hold in a program that includes these headers."""
    lines = [f"#line {number}\n{as_code(fact, number)}\n" for number, fact in enumerate(facts, 1)]
    with scratch() as folder:
        (folder / "facts").write_text(includes([*headers, "stddef.h"]) + '#line 1 "fact"\n' + "".join(lines))
        ended = run(*compiler, *WARNINGS, "-fsyntax-only", f"-I{build.source / 'include'}", "facts", cwd=folder)
    numbers = {int(number) for number in re.findall(r"^fact:(\d+):\d+: (?:error|note: in expansion)", ended.stdout, re.MULTILINE)}
    if ended.returncode != 0 and not numbers:
        return [f"{' '.join(headers)} compiles:\n{ended.stdout}"]
    return [facts[number - 1] for number in sorted(numbers)]


def breaks(build, release):
    facts, included = {}, {}
    for line in read_list(release / LIST):
        if line.startswith("header "):
            _, header, *others = line.split()
            facts[header], included[header] = [], [header, *others]
        else:
            facts[header].append(line)
    everything = [fact for own in facts.values() for fact in own]
    broken = not_compiled(build, [build.cxx, "-x", "c++", "-std=c++11"], facts, everything)
    for header, headers in included.items():
        visible = [fact for other in headers for fact in facts[other]]
        broken += not_compiled(build, [build.cc, "-x", "c", "-std=c99"], [header], visible)
    for fact in dict.fromkeys(broken):
        yield f"no longer true of the headers: {fact}"
    exported = set(re.findall(r" (pccl\w+)", output_of("nm", "-D", "--defined-only", build.folder / "lib/libpccl.so")))
    for name in (function_name(fact) for fact in everything if fact.startswith("function ")):
        if name not in exported:
            yield f"the library does not export {name}"
