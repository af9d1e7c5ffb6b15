"""Lets the check run on PyTorch 2.11, which rented machines often have. The package itself needs the latest release."""

from torch.distributed.fsdp._fully_shard._fsdp_state import FSDPState


def adapt() -> None:
    if not hasattr(FSDPState(), "_fsdp_param_groups"):
        groups = property(lambda state: list(filter(None, [state._fsdp_param_group])))
        FSDPState._fsdp_param_groups = groups
