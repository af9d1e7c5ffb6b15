"""Writes results as text, as Markdown, and between the markers of docs/results/performance.md. bench.py collects a result."""

import json
import re

BLOCK = re.compile(r"(<!-- bench\.py: ([\w, -]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def check_cell(one):
    if one["value"] is None:
        return ""
    return f"{one['value']:.2f}" if one["value"] < 100 else f"{one['value']:.0f}"


def table(regime):
    """(head, rows of text): the cells, then the checks that have a value in any row."""
    whats = list(dict.fromkeys(one["what"] for row in regime["rows"] for one in row["checks"] if one["value"] is not None))
    rows = []
    for row in regime["rows"]:
        of = {one["what"]: one for one in row["checks"]}
        rows.append([*row["cells"], *(check_cell(of[what]) if what in of else "" for what in whats)])
    return [*regime["head"], *whats], rows


def as_text(head, rows):
    widths = [max(len(row[i]) for row in [head, *rows]) for i in range(len(head))]
    return "\n".join("  ".join(cell.rjust(width) for cell, width in zip(row, widths)).rstrip() for row in [head, *rows])


def as_markdown(head, rows):
    return "\n".join("| " + " | ".join(row) + " |" for row in [head, ["---:"] * len(head), *rows])


def origin(result):
    machine = result["machine"]
    return (f"Measured {result['date']} at {result['commit']}, {result['mode']} mode, medians of {result['rounds']} interleaved rounds "
            f"({result['lab_rounds']} over the wide area), on {machine['cpu']}, {machine['cores']} cores, Linux {machine['kernel']}, "
            f"TCP congestion control {machine['congestion']}, load {machine['load']} before. {result['versions']}").strip()


def without_samples(result):
    """The medians remain."""
    regimes = [{**regime, "rows": [{**row, "data": {k: v for k, v in row["data"].items() if k != "rounds"}} for row in regime["rows"]]}
               for regime in result["regimes"]]
    return {**result, "regimes": regimes}


def write_document(path, result):
    """Replaces each block of the page by the table of the regimes that its marker names, or by the `origin`. Writes the plots and a
    file with all tables into the folder of the page."""
    import charts  # needs matplotlib

    def block(match):
        if match[2] == "origin":
            return f"{match[1]}{origin(result)}\n{match[3]}"
        tables = [table(regime) for regime in result["regimes"] if regime["name"] in match[2].split(", ")]
        if not tables:
            raise SystemExit(f"cannot write {path}: it has a table of {match[2]}, which was not measured. Measure it, or merge results with --from")
        return f"{match[1]}{as_markdown(tables[0][0], [row for _, rows in tables for row in rows])}\n{match[3]}"

    path.write_text(BLOCK.sub(block, path.read_text()))
    path.with_suffix(".json").write_text(json.dumps(without_samples(result), ensure_ascii=False, separators=(",", ":")).replace('{"cells"', '\n{"cells"') + "\n")
    for name, svg in charts.of(result).items():
        (path.parent / name).write_text(svg)
