"""Pretrains the GPT of prepare.py on its streamed shards: pretrain.py FOLDER [STEPS [ACCUMULATION]].

The script does not mention PCCL. Run it with `pccl-run --share` on several machines, or with `python` on one.
"""

from __future__ import annotations

import importlib
import sys
from typing import Any

import torch

# These packages have no type annotations that a checker could read quickly.
datasets: Any = importlib.import_module("datasets")
transformers: Any = importlib.import_module("transformers")


def main(folder: str, steps: str = "200", accumulation: str = "4") -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(f"{folder}/model")
    data = datasets.load_dataset(f"{folder}/data", streaming=True)
    data = data.map(lambda rows: tokenizer(rows["text"]), batched=True, remove_columns="text")
    arguments = transformers.TrainingArguments(
        "out",
        max_steps=int(steps),
        per_device_train_batch_size=8,
        gradient_accumulation_steps=int(accumulation),
        learning_rate=3e-3,
        warmup_steps=10,
        logging_steps=20,
        save_strategy="no",
        use_cpu=not torch.cuda.is_available(),
        disable_tqdm=True,
        report_to=[],
    )
    trainer = transformers.Trainer(
        transformers.AutoModelForCausalLM.from_pretrained(f"{folder}/model"),
        arguments,
        data_collator=transformers.DataCollatorForLanguageModeling(tokenizer, mlm=False),
        train_dataset=data["train"].shuffle(seed=0, buffer_size=200),
    )
    trainer.train()
    trainer.evaluate(data["test"])
    trainer.save_model()


if __name__ == "__main__":
    main(*sys.argv[1:])
