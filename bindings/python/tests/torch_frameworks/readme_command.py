"""The README's two commands with the real `trl sft`, on a tiny model. `make test-frameworks` installs TRL and runs this file."""

import json
import os
import pathlib
import re
import shlex
import sys

import safetensors.torch
import torch
import transformers
from other_programs import saved
from test_share import host, launch  # noqa: F401
from world import until

README = pathlib.Path(__file__).resolve().parents[4] / "README.md"
CONFIGURATION = {
    "model_name_or_path": "../model",
    "dataset_name": "../data",
    "output_dir": "out",
    "num_train_epochs": 2,
    "per_device_train_batch_size": 2,
    "gradient_accumulation_steps": 4,
    "learning_rate": 0.01,
    "use_cpu": True,
    "bf16": False,
    "report_to": "none",
}
# The model is so small that one machine would finish before the other has started.
SLOW = """
import os, time, torch
backward = torch.autograd.backward
def slowly(*given, **named):
    open("batches", "a").write(".")
    time.sleep(0.5 * os.path.exists(os.environ["SLOW"]))
    backward(*given, **named)
torch.autograd.backward = slowly
"""


def test_two_machines_export_one_trained_model(launch, host, tmp_path):  # noqa: F811
    saved(transformers.LlamaForCausalLM, transformers.LlamaConfig, tmp_path / "model")
    (tmp_path / "data").mkdir()
    texts = (" ".join(f"w{(row + word) % 125}" for word in range(12)) for row in range(800))
    (tmp_path / "data/train.jsonl").write_text("\n".join(json.dumps({"text": text}) for text in texts))
    (tmp_path / "sitecustomize.py").write_text(SLOW)
    (tmp_path / "slow").touch()
    for home in (homes := [tmp_path / "a", tmp_path / "b"]):
        home.mkdir()
        (home / "sft.yaml").write_text("".join(f"{name}: {json.dumps(value)}\n" for name, value in CONFIGURATION.items()))
    variables = {
        "PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}",
        "PYTHONPATH": f"{os.environ['PYTHONPATH']}:{tmp_path}",
        "HF_HUB_OFFLINE": "1",
    }
    first_line, second_line = (shlex.split(line, True) for line in re.findall(r"(?m)^    pccl-run (.*)", README.read_text()))

    first = launch(*(host if word == "--host" else word for word in first_line), **variables)
    join_string = first.find(r"\n  pccl-run .*'(pccl://\S+)'")
    second = launch(*(join_string if word == "pccl://..." else word for word in second_line), at="b", **variables)
    until(lambda: all((home / "batches").exists() for home in homes), 240, "both machines train")
    (tmp_path / "slow").unlink()

    assert all("2 machines have trained" in one.ends() for one in (first, second))
    assert 800 <= sum((home / "batches").stat().st_size for home in homes) < 1000, "they share 800 batches"
    models = [safetensors.torch.load_file(home / "out/model.safetensors") for home in homes]
    assert all(torch.equal(tensor, models[1][name]) for name, tensor in models[0].items())
    tokens = torch.arange(10, 22)[None]
    assert transformers.LlamaForCausalLM.from_pretrained(homes[0] / "out")(tokens, labels=tokens).loss < 2, "it began at 4.9"
