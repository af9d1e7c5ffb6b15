"""Builds the model, the optimizer and the training step that the options of loop.py select. It knows nothing of PCCL."""

import argparse
import pathlib
from collections.abc import Callable, Sequence

import regression
import torch
from torch.distributed import fsdp

EPOCHS = 3
BATCHES_PER_EPOCH = 200
BATCH_SIZE = 64
WARM_UP_STEPS = 3

type Batch = Sequence[torch.Tensor]


class Recipe:
    def __init__(self, options: argparse.Namespace, device: str) -> None:
        self.options = options
        self.device = device
        self.dtype = torch.bfloat16 if options.precision == "bfloat16" else torch.float32
        self.model = self._make_model()
        self.forward = torch.compile(self.model, mode=options.compile) if options.compile else self.model
        self.optimizer = self._make_optimizer()
        self.total_steps = EPOCHS * BATCHES_PER_EPOCH // options.accumulation
        self.scheduler = torch.optim.lr_scheduler.LinearLR(self.optimizer, 1, 0.01, self.total_steps)
        self.scaler = torch.amp.GradScaler(device, enabled=options.precision == "float16")
        self.loader = torch.utils.data.DataLoader(
            regression.samples(BATCH_SIZE * BATCHES_PER_EPOCH, seed=0),
            batch_size=BATCH_SIZE,
            shuffle=True,
            pin_memory=device == "cuda",
            num_workers=options.workers,
        )

    def _make_model(self) -> torch.nn.Module:
        torch.manual_seed(0)
        width = regression.width_for(self.options.device)
        if self.options.convolutions:
            model = regression.convolutions(width)
        else:
            model = regression.perceptron(width, bias=not self.options.muon)  # Muon takes only matrices.
        model.to(self.device, self.dtype)
        if self.options.fsdp:
            backend = "cpu:gloo,cuda:nccl" if self.device == "cuda" else "gloo"
            torch.distributed.init_process_group(backend, pathlib.Path("store").resolve().as_uri(), rank=0, world_size=1)
            offload = fsdp.CPUOffloadPolicy() if self.options.offload else fsdp.OffloadPolicy()
            fsdp.fully_shard(model, mp_policy=fsdp.MixedPrecisionPolicy(torch.bfloat16), offload_policy=offload)
        return model

    def _make_optimizer(self) -> torch.optim.Optimizer:
        parameters = self.model.parameters()
        if self.options.muon:
            return torch.optim.Muon(parameters)
        rate = 0.2 / regression.width_for(self.options.device)
        if self.options.cuda_graph:
            # A graph reads the learning rate from a tensor, which the scheduler changes in place.
            return torch.optim.AdamW(parameters, lr=torch.tensor(rate, device=self.device), fused=True, capturable=True)
        return torch.optim.AdamW(parameters, lr=rate, fused=not self.options.fsdp)

    def loss_of(self, batch: Batch, forward: Callable[[torch.Tensor], torch.Tensor]) -> torch.Tensor:
        inputs, targets = (tensor.to(self.device, non_blocking=True) for tensor in batch)
        with torch.autocast(self.device, torch.float16, enabled=self.scaler.is_enabled()):
            outputs = forward(inputs.to(self.dtype))
        return torch.nn.functional.mse_loss(outputs.float(), targets)

    def train(
        self,
        batch: Batch,
        accumulation: int = 1,
        ends_step: bool = True,
        clip: Callable[..., torch.Tensor] = torch.nn.utils.clip_grad_norm_,
    ) -> torch.Tensor:
        """Trains on one batch, and returns its loss. The caller steps the scheduler."""
        loss = self.loss_of(batch, self.forward)
        self.scaler.scale(loss / accumulation).backward()
        if ends_step:
            if self.options.accumulation > 1:
                self.scaler.unscale_(self.optimizer)
                clip(self.model.parameters(), 1.0)
            self.scaler.step(self.optimizer)
            self.scaler.update()
            self.optimizer.zero_grad()
        return loss.detach()

    @torch.no_grad()
    def held_out_loss(self) -> torch.Tensor:
        loss = self.loss_of(regression.held_out(), self.model.eval())
        if self.options.fsdp:
            self.model.reshard()  # Otherwise the model keeps the rounded parameters of the forward pass.
        return loss


class GraphRecipe(Recipe):
    """Captures the whole step in a CUDA graph, and replays it for each batch."""

    def __init__(self, options: argparse.Namespace, device: str) -> None:
        super().__init__(options, device)
        self._batch = [tensor.to(device) for tensor in next(iter(self.loader))]
        torch.cuda.synchronize()
        with torch.cuda.stream(torch.cuda.Stream()):
            for _ in range(WARM_UP_STEPS):
                super().train(self._batch)
        torch.cuda.synchronize()
        self._graph = torch.cuda.CUDAGraph()
        with torch.cuda.graph(self._graph):
            self._loss = super().train(self._batch)

    def train(self, batch: Batch, *_: object) -> torch.Tensor:
        for captured, given in zip(self._batch, batch, strict=True):
            captured.copy_(given)
        self._graph.replay()
        return self._loss
