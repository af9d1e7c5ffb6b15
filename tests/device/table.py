"""Prints the results of gpu_check.sh as one table, and saves them as JSON.

Usage: table.py --json OUT RESULTS...; each line of the files RESULTS is a JSON object. A figure below its bar is marked as missed.
"""

import argparse
import json
import pathlib

# kind -> (the column that has the bar, the bar)
BARS = {"kernel": ("of_copy", 0.8), "all-reduce": ("ratio", 0.9)}


def described(row):
    """The cells of a row: what was done, its speed, and the comparison with its reference."""
    if row["kind"] == "check":
        return row["name"], f"{row['seconds']} s", row["verdict"]
    if row["kind"] == "device":
        return row["name"], "", ""
    column, bar = BARS.get(row["kind"], (None, None))
    comparison = ""
    if column and row.get("reference") != row["name"]:
        comparison = f"{row[column]:.2f} of {row.get('reference', 'a copy')}"
        if row[column] < bar:
            comparison += f", missed {bar}"
    name = row["name"] + (f", {row['peers']} peers, {row['copied_mib']} MiB copied" if "peers" in row else "")
    return name, f"{row['gbs']:.2f} GB/s", comparison


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", type=pathlib.Path, required=True)
    parser.add_argument("results", type=pathlib.Path, nargs="+")
    args = parser.parse_args()

    rows = [json.loads(line) for path in args.results for line in path.read_text().splitlines() if line.startswith("{")]
    args.json.write_text(json.dumps(rows, indent=1) + "\n")
    cells = [(row["kind"], *described(row)) for row in rows]
    widths = [max(len(line[column]) for line in cells) for column in range(4)]
    for line in cells:
        print("| " + " | ".join(cell.ljust(width) for cell, width in zip(line, widths)) + " |")


if __name__ == "__main__":
    main()
