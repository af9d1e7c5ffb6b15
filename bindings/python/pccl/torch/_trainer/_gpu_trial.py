"""Trains two small peers on a GPU in one process. pccl-doctor compares the result with that of copies through the host."""

from __future__ import annotations

import hashlib
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import torch

from ..._communicator import Communicator
from ..._descriptors import QuantizationOptions
from ..._enums import DataType, QuantizationAlgorithm
from ..._master import MasterNode
from ..._tensors import is_accessible
from ._methods import DiLoCo

_STEPS = 4
_LIMIT_S = 40.0
_PARAMETERS = ((5, torch.float32), (20_011, torch.float32), (1_031, torch.bfloat16))
_EIGHT_BITS = QuantizationOptions(DataType.INT8, QuantizationAlgorithm.BLOCK_SCALE)
_SETTINGS: tuple[dict[str, Any], ...] = (
    {},
    {"outer_state_device": "cuda", "quantization": _EIGHT_BITS, "error_feedback": True},
)


def _train(peer: int, master: str, device: torch.device, settings: dict[str, Any], founded: threading.Event) -> bytes:
    """Runs one peer that fits parameters to random targets, and returns its final parameters as bytes.

    Each operation is element-wise, so two runs on the same GPU give the same bits."""
    random = torch.Generator().manual_seed(peer)
    model = [torch.nn.Parameter(torch.zeros(count, dtype=dtype).to(device)) for count, dtype in _PARAMETERS]
    optimizer = torch.optim.SGD(model, lr=0.1, foreach=False)
    # Peer 1 connects after peer 0, because the order of the ring decides how a quantized sum is rounded.
    founded.wait(_LIMIT_S if peer else 0)
    with Communicator(master) as communicator:
        communicator.connect()
        founded.set()
        named = [(f"w{number}", parameter) for number, parameter in enumerate(model)]
        with DiLoCo(named, communicator=communicator, sync_every=2, min_peers=2, **settings) as trainer:
            for _ in range(_STEPS):
                for parameter in model:
                    target = torch.randn(parameter.shape, generator=random).to(parameter.dtype).to(device)
                    parameter.grad = parameter.detach() - target
                optimizer.step()
                trainer.step()
    return repr([parameter.detach().cpu().tolist() for parameter in model]).encode()


def digest_of_training(device: torch.device) -> str:
    """Trains two peers, with the outer state first on the host and then on the GPU. Returns a checksum of the final models."""
    digest = hashlib.sha256()
    for settings in _SETTINGS:
        with MasterNode("127.0.0.1:0") as master, ThreadPoolExecutor(2) as threads:
            master.run()
            founded = threading.Event()
            peers = [threads.submit(_train, peer, f"127.0.0.1:{master.port}", device, settings, founded) for peer in (0, 1)]
            for peer in peers:
                digest.update(peer.result())
    return digest.hexdigest()[:16]


def main() -> None:
    """Prints a line for pccl-doctor: "direct" or "copied" and the digest, or "skipped" and the reason."""
    device = torch.device("cuda") if torch.cuda.is_available() else None
    if device is None and torch.accelerator.is_available():
        device = torch.accelerator.current_accelerator()
    if device is None:
        print("skipped", f"PyTorch {torch.__version__} sees no GPU")
    else:
        probe = torch.empty(1, device=device)
        way = "direct" if is_accessible(probe) else "copied"
        print(way, digest_of_training(device), f"with PyTorch {torch.__version__}")
