"""Trains a small Llama on the bytes of Python's library with Transformers. Only `pccl-run --share` connects it to a run."""

import argparse
import pathlib
import sysconfig

import peft
import role
import torch
import transformers

STEPS = 300
ACCUMULATION = 4
BATCH_SIZE = 4
HELD_OUT_ROWS = 128
ROW_BYTES = 64


class KillCallback(transformers.TrainerCallback):
    def __init__(self, after_steps: int | None) -> None:
        self._kill = role.Kill(after_steps)

    def on_step_end(self, *_: object, **__: object) -> None:
        self._kill.count_step()


def shuffled_rows() -> torch.Tensor:
    count = STEPS * ACCUMULATION * BATCH_SIZE + HELD_OUT_ROWS
    files = sorted(pathlib.Path(sysconfig.get_path("stdlib")).glob("*.py"))
    text = bytearray().join(file.read_bytes() for file in files)
    rows = torch.frombuffer(text, dtype=torch.uint8, count=count * ROW_BYTES).long().view(count, ROW_BYTES)
    return rows[torch.randperm(count)]


def make_model(on_gpu: bool, lora: bool) -> torch.nn.Module:
    width = 256 if on_gpu else 32
    config = transformers.LlamaConfig(
        hidden_size=width,
        intermediate_size=2 * width,
        num_hidden_layers=2,
        num_attention_heads=4,
        vocab_size=256,
        use_cache=False,
    )
    model = transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16 if lora and on_gpu else torch.float32)
    if lora:
        model = peft.get_peft_model(model, peft.LoraConfig(r=16, target_modules="all-linear"))
    model.register_forward_hook(lambda *_: role.act_as_larger_model())
    return model


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--device", choices=("cuda", "cpu"), required=True)
    parser.add_argument("--lora", action="store_true", help="train adapters on a frozen base, with gradient checkpointing")
    parser.add_argument("--float16", action="store_true", help="use float16 with a scaler, in place of bfloat16")
    parser.add_argument("--kill-after", type=int, metavar="STEPS", help="kill the second machine once")
    options = parser.parse_args()
    on_gpu = options.device == "cuda"

    transformers.set_seed(0)
    model = make_model(on_gpu, options.lora)
    rows = shuffled_rows()
    arguments = transformers.TrainingArguments(
        "out",
        per_device_train_batch_size=BATCH_SIZE,
        gradient_accumulation_steps=ACCUMULATION,
        num_train_epochs=1,
        learning_rate=2e-3 if options.lora else 1e-3,
        warmup_steps=10,
        fp16=on_gpu and options.float16,
        bf16=on_gpu and not options.float16,
        gradient_checkpointing=options.lora,
        use_cpu=not on_gpu,
        logging_steps=100,
        report_to=[],
        disable_tqdm=True,
    )
    data = [{"input_ids": row, "labels": row} for row in rows[HELD_OUT_ROWS:]]
    trainer = transformers.Trainer(model, arguments, train_dataset=data, callbacks=[KillCallback(options.kill_after)])
    trainer.train()
    trainer.save_model()

    held_out = rows[:HELD_OUT_ROWS].to(options.device)
    with torch.no_grad():
        role.report(model, model.eval()(held_out, labels=held_out).loss, options.device)


if __name__ == "__main__":
    main()
