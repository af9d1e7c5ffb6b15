"""Lists the ordinary programs that compare.py runs alone and on two machines. Their scripts are in ../programs."""

import dataclasses
import math

RESTART = ("pccl-run",)
SHARE = ("pccl-run", "--share", "--set", "min_peers=2")


@dataclasses.dataclass(frozen=True)
class Task:
    untrained_loss: float
    loss_ratio: float
    """The largest permitted loss of the machines, as a multiple of the loss of the script alone."""


# A network that answers 0 has the variance of tanh(x) for a standard normal x as its loss.
REGRESSION = Task(untrained_loss=0.394, loss_ratio=2.0)
LANGUAGE = Task(untrained_loss=math.log(256), loss_ratio=1.1)


@dataclasses.dataclass(frozen=True)
class Program:
    name: str
    command: str
    """The script and its options."""
    launcher: tuple[str, ...] = ()
    """The words that each machine puts before the command."""
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    needs_gpu: bool = False
    """Whether the program cannot run on the CPU, or would only repeat another one there."""
    task: Task = REGRESSION

    @property
    def kills_a_machine(self) -> bool:
        return "--kill-after" in self.command


def _with_allocator(name: str, setting: str) -> Program:
    return Program(name, "loop.py", environment={"PYTORCH_CUDA_ALLOC_CONF": setting}, needs_gpu=True)


# The slowest programs come first, so that no part ends with one of them alone.
LOOPS = (
    Program("kill", "loop.py --kill-after 100", launcher=RESTART),
    Program("compiled", "loop.py --compile default", needs_gpu=True),
    Program("compiled-with-graphs", "loop.py --compile reduce-overhead", needs_gpu=True),
    Program("fsdp", "loop.py --fsdp"),
    Program("fsdp-with-offload", "loop.py --fsdp --offload", needs_gpu=True),
    Program("plain", "loop.py --workers 2"),
    Program("float16-with-accumulation", "loop.py --precision float16 --accumulation 4"),
    Program("bfloat16", "loop.py --precision bfloat16"),
    Program("cuda-graph", "loop.py --cuda-graph", needs_gpu=True),
    Program("channels-last", "loop.py --convolutions"),
    Program("side-stream", "loop.py --side-stream", needs_gpu=True),
    Program("gpu-with-cpu", "loop.py --second-on-cpu", needs_gpu=True),
    Program("outer-state-on-gpu", "loop.py --outer-state cuda", needs_gpu=True),
    Program("muon", "loop.py --muon"),
    Program("deterministic", "loop.py --deterministic", environment={"CUBLAS_WORKSPACE_CONFIG": ":4096:8"}, needs_gpu=True),
    _with_allocator("expandable-segments", "expandable_segments:True"),
    _with_allocator("asynchronous-allocator", "backend:cudaMallocAsync"),
)

METHODS = (
    *(
        Program(method, f"loop.py --method {method}")
        for method in ("DiLoCo", "AsyncDiLoCo", "EagerDiLoCo", "StreamingDiLoCo", "SparseLoCo", "CO2", "Gossip")
    ),
    Program("DiLoCo-with-state-on-gpu", "loop.py --method DiLoCo --outer-state cuda", needs_gpu=True),
    Program("SparseLoCo-with-state-on-gpu", "loop.py --method SparseLoCo --outer-state cuda", needs_gpu=True),
)

FRAMEWORKS = (
    Program("transformers-kill", "language_model.py --kill-after 40", SHARE, task=LANGUAGE),
    Program("transformers-lora", "language_model.py --lora", SHARE, task=LANGUAGE),
    Program("transformers-float16", "language_model.py --float16", SHARE, needs_gpu=True, task=LANGUAGE),
    Program("lightning", "lightning_module.py", SHARE),
)

BY_NAME = {program.name: program for program in (*LOOPS, *METHODS, *FRAMEWORKS)}
