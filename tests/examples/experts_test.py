"""Runs the demo of examples/experts at a tiny size."""

import pathlib
import re
import subprocess
import sys
import tempfile

import torch

DEMO = pathlib.Path(__file__).resolve().parents[2] / "examples/experts/demo_experts.py"

with tempfile.TemporaryDirectory() as name:
    folder = pathlib.Path(name)
    command = [sys.executable, DEMO, "--out", folder, "--steps", "300", "--router-steps", "120", "--samples", "200"]
    text = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    print(text)
    assert text.count("is killed with SIGKILL") == 2 and re.search("expert 1 continues from its checkpoint of step [1-3]00", text)
    losses = [float(loss) for loss in re.findall(r"^(?:weighted experts|single model) +(\S+)", text, re.M)]
    assert len(losses) == 2 and max(losses) < 1.2, "a model that predicts zeros has 2"
    models = [torch.load(folder / f"model-{rank}.pt") for rank in range(4)]
    for model in models:
        torch.testing.assert_close(model, models[0], rtol=0, atol=0)
    assert len({float(expert.sum()) for expert in models[0]["experts"]}) == 4
    assert (folder / "samples.png").read_bytes().startswith(b"\x89PNG")
    peer = DEMO.with_name("experts.py")
    other = [sys.executable, peer, "127.0.0.1:1", "127.0.0.1:2", "--rank=0", "--experts=3", "--out", folder]
    refused = subprocess.run(other, stderr=subprocess.PIPE, text=True, check=False)
    assert refused.returncode == 1 and "is of a run with --peers 5 --experts 4" in refused.stderr, refused.stderr
