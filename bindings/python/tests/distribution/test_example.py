"""Runs examples/diloco/train_char_gpt.py from the command line."""

import json
import os
import pathlib
import random
import subprocess
import sys

import pytest

torch = pytest.importorskip("torch", reason="PyTorch is not installed: the example is not run")

SCRIPT = pathlib.Path(__file__).resolve().parents[4] / "examples" / "diloco" / "train_char_gpt.py"
sys.path.insert(0, str(SCRIPT.parent))
import char_gpt  # noqa: E402
import muon  # noqa: E402


@pytest.fixture(scope="module")
def text(tmp_path_factory):
    words = ["peers", "come", "and", "go", "while", "the", "others", "train", "on;", "nobody", "waits.\n"]
    path = tmp_path_factory.mktemp("text") / "text"
    dice = random.Random(1)
    path.write_text(" ".join(dice.choice(words) for _ in range(80000)))
    return path


def train(text, *arguments):
    """Runs the example and returns the events of its report."""
    command = [sys.executable, SCRIPT, "--text", text, "--sync-every", "5", "--batch", "4", "--length", "16", "--width", "16", *arguments, "--report", "-"]
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=110, env=dict(os.environ))
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]


def test_example_trains_draws_saves_and_resumes(master, text, tmp_path):
    checkpoint, picture = tmp_path / "outer", tmp_path / "plot.svg"
    first = train(text, "--master", master, "--steps", 20, "--optimizer", "muon", "--checkpoint", checkpoint, "--plot", picture)
    assert [event["event"] for event in first] == ["joined"] + 4 * ["step"] + ["done"]
    assert first[0]["step"] == 0 and first[-1]["step"] == 4 and first[-1]["identical"]
    assert first[-2]["loss"] < first[1]["loss"] < 5
    assert picture.read_text().startswith("<svg")
    second = train(text, "--master", master, "--steps", 30, "--optimizer", "muon", "--checkpoint", checkpoint, "--resume")
    assert second[0]["step"] == 4 and [event["inner"] for event in second[1:]] == [25, 30, 30]


def test_missing_text_is_named():
    done = subprocess.run([sys.executable, SCRIPT, "--text", "/nowhere"], capture_output=True, text=True, timeout=110)
    assert done.returncode == 1 and "/nowhere does not exist" in done.stderr and "fortunes" in done.stderr


def test_words_are_spelled_if_they_are_not_symbols(text):
    number, symbols = char_gpt.read_text(text, len(char_gpt.ALPHABET) + 3)
    assert len(symbols) == len(char_gpt.ALPHABET) + 3 and all(len(word) > 1 for word in symbols[-3:])
    assert "".join(symbols[i] for i in number) == text.read_text()


@pytest.mark.parametrize("shape", [(8, 20), (20, 8)])
def test_muon_agrees_with_that_of_pytorch(shape):
    torch.manual_seed(1)
    start = torch.randn(shape)
    ours, theirs = torch.nn.Parameter(start.clone()), torch.nn.Parameter(start.clone())
    optimizers = [muon.Muon([ours], lr=0.01), torch.optim.Muon([theirs], lr=0.01, weight_decay=0.1, adjust_lr_fn="match_rms_adamw")]
    for _ in range(5):
        ours.grad = torch.randn(shape)
        theirs.grad = ours.grad.clone()
        for optimizer in optimizers:
            optimizer.step()
    assert (ours - theirs).norm() < 0.05 * (ours - start).norm()
