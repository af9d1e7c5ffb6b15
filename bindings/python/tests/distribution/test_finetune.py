"""examples/finetune runs with a tiny model that is made from a configuration."""

import pathlib
import re
import runpy
import subprocess
import sys

import pytest
import tokenizers
import transformers

EXAMPLE = pathlib.Path(__file__).parents[4] / "examples/finetune"
WORDS = "the peers train one model on many machines".split()
SMALL = ["--steps", "24", "--sync-every", "4", "--length", "8", "--held-out", "4"]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Has a model and a text. The tokenizer has no padding token, as GPT-2's."""
    folder = tmp_path_factory.mktemp("finetune")
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(["?", *WORDS])}, "?"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words).save_pretrained(folder / "model")
    sizes = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
    transformers.set_seed(0)
    transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=len(WORDS) + 1, **sizes)).save_pretrained(folder / "model")
    (folder / "text").write_text(" ".join(WORDS * 100))
    return folder


def finetune(monkeypatch, folder, text, *more):
    monkeypatch.setattr(sys, "argv", ["finetune.py", str(text), "--model", str(folder / "model"), *SMALL, *more])
    return runpy.run_path(str(EXAMPLE / "finetune.py"))


@pytest.mark.parametrize(
    ("more", "result"), [([], "model.safetensors"), (["--lora", "--method", "auto"], "adapter_model.safetensors")]
)
def test_loss_falls_and_the_model_is_saved(master, folder, tmp_path, monkeypatch, capsys, more, result):
    monkeypatch.setenv("PCCL_MASTER", master)
    finetune(monkeypatch, folder, folder / "text", "--out", str(tmp_path), *more)
    before, after = re.search(r"held-out loss (\S+) -> (\S+) at step 24", capsys.readouterr().out).groups()
    assert float(after) < float(before) and (tmp_path / result).exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_text_of_windows_is_the_same_text(folder, tmp_path, monkeypatch, encoding):
    text = "the peers train one café\n" * 20
    (tmp_path / "text").write_bytes(("\ufeff" + text.replace("\n", "\r\n")).encode(encoding))
    assert finetune(monkeypatch, folder, tmp_path / "text", "--alone", "--steps", "1", "--out", str(tmp_path))["text"] == text


def test_unusable_model_is_named(folder, tmp_path, monkeypatch):
    with pytest.raises(SystemExit, match=f"cannot load the model {tmp_path}"):
        finetune(monkeypatch, folder, folder / "text", "--model", str(tmp_path))


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"the peers", "is too short: it has 2 tokens"),
        *(("the café".encode(encoding), "cannot read .*text: .*Save it as UTF-8") for encoding in ("cp1252", "utf-32")),
    ],
)
def test_unusable_text_is_named(folder, tmp_path, monkeypatch, content, words):
    (tmp_path / "text").write_bytes(content)
    with pytest.raises(SystemExit, match=words):
        finetune(monkeypatch, folder, tmp_path / "text")


@pytest.mark.slow
def test_demo_survives_a_kill_and_a_join(folder, tmp_path):
    # Enough steps that the run has not ended when the demo kills a peer.
    arguments = ["--text", folder / "text", "--model", folder / "model", "--out", tmp_path, *SMALL, "--steps", "400"]
    done = subprocess.run([sys.executable, EXAMPLE / "demo.py", *arguments], capture_output=True, text=True, timeout=170)
    assert done.returncode == 0 and "is killed" in done.stdout and "have the same model" in done.stdout, done
    assert re.search(r"Held-out loss: [\d.]+ with three peers, [\d.]+ alone", done.stdout), done
