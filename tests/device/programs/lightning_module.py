"""Trains a small network with Lightning, in mixed precision on a GPU. Only `pccl-run --share` connects it to a run."""

import argparse

import lightning
import regression
import role
import torch

EPOCHS = 3
BATCHES_PER_EPOCH = 600
BATCH_SIZE = 32
ACCUMULATION = 4


class Regression(lightning.LightningModule):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.network = regression.perceptron(width)
        self.rate = 0.2 / width

    def loss_of(self, inputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return torch.nn.functional.mse_loss(self.network(inputs), targets)

    def training_step(self, batch: list[torch.Tensor], _: int) -> torch.Tensor:
        role.act_as_larger_model()
        return self.loss_of(*batch)

    def configure_optimizers(self) -> dict[str, object]:
        optimizer = torch.optim.AdamW(self.parameters(), lr=self.rate)
        scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0.01, EPOCHS * BATCHES_PER_EPOCH // ACCUMULATION)
        return {"optimizer": optimizer, "lr_scheduler": {"scheduler": scheduler, "interval": "step"}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--device", choices=("cuda", "cpu"), required=True)
    device = parser.parse_args().device

    torch.manual_seed(0)
    module = Regression(regression.width_for(device))
    data = regression.samples(BATCH_SIZE * BATCHES_PER_EPOCH, seed=0)
    trainer = lightning.Trainer(
        max_epochs=EPOCHS,
        accelerator=device,
        devices=1,
        precision="16-mixed" if device == "cuda" else "32-true",
        accumulate_grad_batches=ACCUMULATION,
        gradient_clip_val=1.0,
        enable_progress_bar=False,
        logger=False,
        default_root_dir="out",
    )
    trainer.fit(module, torch.utils.data.DataLoader(data, batch_size=BATCH_SIZE, shuffle=True))
    role.report(module, module.cpu().loss_of(*regression.held_out()), device)


if __name__ == "__main__":
    main()
