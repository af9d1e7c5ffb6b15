"""The command `pccl-checkpoints`, or `python -m pccl.checkpoints`. It needs PyTorch."""

from __future__ import annotations


def main() -> None:
    from .torch._checkpoint import _command

    _command.main()


if __name__ == "__main__":
    main()
