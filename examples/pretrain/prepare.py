"""Writes a text as Parquet shards, and a small untrained GPT with a tokenizer of bytes: prepare.py FOLDER [TEXT]."""

from __future__ import annotations

import importlib
import pathlib
import random
import sys
from typing import Any

# These packages have no type annotations that a checker could read quickly.
datasets: Any = importlib.import_module("datasets")
transformers: Any = importlib.import_module("transformers")

FORTUNES = pathlib.Path("/usr/share/games/fortunes")
SHARDS = 32
ROW_CHARACTERS = 63
HELD_OUT_ROWS = 256


def prepare(folder: pathlib.Path, source: pathlib.Path = FORTUNES) -> None:
    files = sorted(one for one in source.iterdir() if one.is_file() and not one.suffix) if source.is_dir() else [source]
    text = "".join(file.read_text(errors="ignore") for file in files).encode("ascii", "ignore").decode()
    rows = [text[first : first + ROW_CHARACTERS] for first in range(0, len(text) - ROW_CHARACTERS, ROW_CHARACTERS)]
    if len(rows) < 2 * HELD_OUT_ROWS:
        sys.exit(f"{source} has only {len(text)} characters. Choose a longer text")
    random.Random(0).shuffle(rows)
    parts = {f"train-{number:05}": rows[HELD_OUT_ROWS + number :: SHARDS] for number in range(SHARDS)}
    for name, part in (parts | {"test": rows[:HELD_OUT_ROWS]}).items():
        datasets.Dataset.from_dict({"text": part}).to_parquet(folder / "data" / f"{name}.parquet")
    transformers.set_seed(0)
    tokenizer = transformers.ByT5Tokenizer(extra_ids=0)
    sizes = {"hidden_size": 64, "intermediate_size": 192, "num_hidden_layers": 2, "num_attention_heads": 4}
    config = transformers.LlamaConfig(vocab_size=len(tokenizer), pad_token_id=0, bos_token_id=None, eos_token_id=1, **sizes)
    transformers.LlamaForCausalLM(config).save_pretrained(folder / "model")
    tokenizer.save_pretrained(folder / "model")


if __name__ == "__main__":
    prepare(*map(pathlib.Path, sys.argv[1:]))
