"""Fine-tunes a language model on a text file, as one peer of a run. Start it on each machine, at any time."""

import argparse
import codecs
import pathlib
import sys

import torch
import transformers

import pccl.torch

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
parser.add_argument("text", type=pathlib.Path, help="a file in UTF-8 or UTF-16; its end is held out")
parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct", help="a name on the Hugging Face hub, or a folder")
parser.add_argument("--lora", action="store_true", help="train adapters instead of all weights")
parser.add_argument("--steps", type=int, default=200, help="steps of the run")
parser.add_argument("--method", choices=("auto", "diloco"), default="diloco", help="auto is AutoDiLoCo, which we recommend")
parser.add_argument("--sync-every", type=int, default=20, help="steps between two lines of the log, and averages of diloco")
parser.add_argument("--min-peers", type=int, default=1, help="peers to wait for")
parser.add_argument("--alone", action="store_true", help="train without PCCL, for comparison")
parser.add_argument("--batch", type=int, default=4, help="sequences in a step")
parser.add_argument("--length", type=int, default=128, help="tokens in a sequence")
parser.add_argument("--held-out", type=int, default=16, help="sequences that are held out")
parser.add_argument("--out", default="finetuned", help="the folder for the result")
options = parser.parse_args()

try:
    data = options.text.read_bytes()
    text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    if "\0" in text:  # UTF-32, and UTF-16 without a byte order mark, can decode without an error
        raise UnicodeError("it has null characters")
except OSError as error:
    sys.exit(f"cannot read {options.text}: {error.strerror}")
except UnicodeError as error:
    sys.exit(f"cannot read {options.text}: {error}. Save it as UTF-8, or convert it with `iconv -f ITS_ENCODING -t UTF-8`")
text = text.replace("\r\n", "\n").replace("\r", "\n")
try:
    tokenizer = transformers.AutoTokenizer.from_pretrained(options.model)
    model = transformers.AutoModelForCausalLM.from_pretrained(options.model, dtype=torch.float32)
except (OSError, ValueError) as error:
    sys.exit(f"cannot load the model {options.model}: {error}\nPass --model a name on the Hugging Face hub, or a model's folder")
if options.lora:
    import peft

    model = peft.get_peft_model(model, peft.LoraConfig(task_type="CAUSAL_LM", target_modules="all-linear"))

tokens = torch.tensor(tokenizer(text, verbose=False)["input_ids"])
rows = [{"input_ids": row, "labels": row} for row in torch.split(tokens, options.length) if len(row) == options.length]
if len(rows) < options.held_out + options.batch:
    sys.exit(f"{options.text} is too short: it has {len(tokens)} tokens. Use a longer text, or a smaller --length or --held-out")

settings = {"share_epochs": False, "autosave": False} if options.method == "auto" else {"sync_every": options.sync_every}
callback = pccl.torch.TransformersCallback(**settings, min_peers=options.min_peers)
trainer = transformers.Trainer(
    model,
    transformers.TrainingArguments(
        options.out,
        max_steps=options.steps,
        learning_rate=1e-3 if options.lora else 1e-4,
        per_device_train_batch_size=options.batch,
        logging_steps=options.sync_every,
        save_strategy="no",
        disable_tqdm=not sys.stdout.isatty(),
        use_cpu=not torch.cuda.is_available(),
    ),
    train_dataset=rows[: -options.held_out],
    eval_dataset=rows[-options.held_out :],
    data_collator=transformers.default_data_collator,  # all rows have one length, so no padding token is needed
    processing_class=tokenizer,
    callbacks=[] if options.alone else [callback],
)
before = trainer.evaluate()["eval_loss"]
try:
    trainer.train()
except pccl.PCCLError as error:
    sys.exit(str(error))
after = trainer.evaluate()["eval_loss"]
trainer.save_model()
status = callback.status
where = f"at step {status.inner_steps}, digest {status.digest:016x}" if status else f"at step {options.steps}, alone"
print(f"held-out loss {before:.4f} -> {after:.4f} {where}")
