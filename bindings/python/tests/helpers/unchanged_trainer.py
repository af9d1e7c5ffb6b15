"""A program that knows nothing of PCCL: unchanged_trainer.py transformers|lightning DIRECTORY. It crawls while $SLOW exists."""

import os
import sys
import time

import torch

kind, directory = sys.argv[1:]
rows = [{"labels": row} for row in torch.randn(1200, 4, generator=torch.Generator().manual_seed(0))]


class Net(torch.nn.Linear):
    def forward(self, labels):
        print("batch", flush=True)
        time.sleep(0.4 if os.path.exists(os.environ["SLOW"]) else 0.01)
        return {"loss": (super().forward(labels) - labels.square()).square().mean()}


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(rows)


net, data = Net(4, 4), Stream() if "STREAM" in os.environ else rows
if kind == "transformers":
    import transformers

    class Subclass(transformers.Trainer):
        def train(self):
            return super().train(resume_from_checkpoint=None)

    dated = f"{directory}/{os.environ.get('STAMP') or time.strftime('%Y%m%d-%H%M%S')}"
    arguments = transformers.TrainingArguments(dated, max_steps=300, save_strategy="no", use_cpu=True, disable_tqdm=True)
    Subclass(net, arguments, train_dataset=data).train()
else:
    import lightning

    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return self.net(**batch)

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters())

    (module := Module()).net = net
    trainer = lightning.Trainer(
        **{"max_steps": 50} if "STREAM" in os.environ else {"max_epochs": 2},
        default_root_dir=directory,
        accelerator="cpu",
        enable_progress_bar=False,
    )
    trainer.fit(module, torch.utils.data.DataLoader(data, 8))
print("export", net.weight.tolist())
