"""The settings of the training methods, each described once. The signatures of the methods have the types and the defaults.

The docstrings of the methods, the names that reach the library and docs/reference/settings.md come from this table.
tools/dev/reference_tables.py writes that page without a build, so this module imports only the standard library.
"""

from __future__ import annotations

import enum
import inspect
from typing import NamedTuple


class Setting(NamedTuple):
    """The description of one argument of the training methods."""

    c_name: str
    """The name of the setting's field in pcclTrainerConfig_t. It is empty if the C interface has no such field."""
    meaning: str


SETTINGS = {
    "parameters": Setting(
        "", "A module, whose parameters that require a gradient are trained; or tensors; or (name, tensor) pairs."
    ),
    "communicator": Setting("", "Connected or not. The trainer uses it from `join` on. Give either this or `island`."),
    "island": Setting("island_consensus", "The processes that hold one copy of the model together (FSDP2, HSDP)."),
    "sync_every": Setting("sync_every", "Inner steps per outer step."),
    "outer_lr": Setting("outer_learning_rate", "Learning rate of the outer optimizer."),
    "outer_momentum": Setting("outer_momentum", "Momentum of the outer optimizer, 0 to below 1."),
    "outer_optimizer": Setting(
        "outer_optimizer",
        '"auto", "sgd", "heavy_ball" or "nesterov". None: "auto", or the paper\'s if you pass a setting that "auto" ignores.',
    ),
    "weighted": Setting("weighted", "Contributions count by `add_weight` (without it by their inner steps) instead of equally."),
    "round_s": Setting("round_ms", "Seconds after which a round ends before `sync_every` steps. Needs `weighted`. 0: never."),
    "quorum": Setting("quorum", "A round ends once this many other programs reach its end. Late programs lose nothing. 0: all."),
    "grace_s": Setting("grace_ms", "Seconds for which the others wait for a late program."),
    "communication_share": Setting(
        "communication_share", "Lengthens rounds until averages take this part of the time, for example 0.1. 0: never."
    ),
    "max_gb_per_hour": Setting("max_gb_per_hour", "Gigabytes that this process may send for averages in an hour. 0: no limit."),
    "sharded": Setting("sharded", "Each peer holds 1/N of the outer momentum: reduce-scatter, outer step, all-gather."),
    "quantization": Setting("quantization", "How averages are packed on the wire. None: not quantized."),
    "error_feedback": Setting("reduce->error_feedback", "Adds the rounding error of a quantized average to the next one."),
    "error_feedback_decay": Setting(
        "reduce->error_feedback_decay", "The part of the earlier rounding errors that is added, 0 to 1."
    ),
    "algorithm": Setting(
        "reduce->algorithm", 'Algorithm of the averages: "auto", "ring", "direct", "one_hop" or "hierarchical".'
    ),
    "on_peer_loss": Setting(
        "reduce->on_peer_loss", '"retry" repeats an average after a loss; "repair" continues it among the survivors.'
    ),
    "newcomers": Setting(
        "newcomers", 'How a newcomer joins while an average is in flight: "drain", "share_pending" or "resync".'
    ),
    "keep": Setting("sparse_keep", "Values that a peer sends of each 4096, 1 to 4096."),
    "value_bits": Setting("sparse_bits", "Bits of each value: 2, 4, 16, or 32 for float32."),
    "error_decay": Setting("error_decay", "The part of the values not sent that the next contribution contains, 0 to 1."),
    "mean": Setting("sparse_mean", 'Divisor of the sums: "all" peers, or "senders" for larger steps. See `Mean`.'),
    "fragments": Setting("fragments", "Number of fragments, at most `sync_every`."),
    "fragment_pattern": Setting("fragment_pattern", 'How the model is divided: "strided", "sequential" or "even".'),
    "overlap_steps": Setting(
        "overlap_steps", "Inner steps between the start of a fragment's average and its outer step, below `sync_every`."
    ),
    "mixing": Setting("mixing", "Weight of this peer's own parameters in the merge, 0 to 1."),
    "penalty_mode": Setting("penalty_mode", 'Divisor of stale averages: "none", "constant" or "gap_aware".'),
    "penalty": Setting("penalty", 'The divisor with "constant", at least 1.'),
    "clip_momentum": Setting("clip_momentum", "Bound on each element of the outer momentum. 0: no bound."),
    "graph": Setting("graph", 'The graph of neighbours: "ring", "random_regular", "exponential" or "barabasi_albert".'),
    "graph_degree": Setting(
        "graph_degree", "Neighbours per peer in a random regular (2 to 64) or Barabasi-Albert (1 to 64) graph."
    ),
    "graph_seed": Setting("graph_seed", "Seed of the random graphs."),
    "partners": Setting("partners", 'Receivers of the model: "all" neighbours, "one" at random, or the "next" in turn.'),
    "merge": Setting("merge", 'When received models are mixed in: "available", "after_all" or "synchronous".'),
    "exchange_wait_s": Setting("exchange_wait_ms", "Seconds after which a model that is not delivered is withdrawn."),
    "own_weight": Setting("own_weight", "Weight of this peer's own model in the mix, 0 to 1."),
    "variance": Setting("variance", 'Variance of each tensor after mixing: "of_received", "of_own", "weighted" or "none".'),
    "uncorrected": Setting(
        "uncorrected", 'Tensors whose variance is not corrected: names with commas between them, "*" as a wildcard.'
    ),
    "weigh_by_age": Setting("weigh_by_age", "Models count by the inner steps in them, instead of by `own_weight`."),
    "non_finite": Setting("non_finite", 'For an infinity or a NaN in a contribution: "leave_out" excludes it, "fail" raises.'),
    "min_peers": Setting("min_peers", "A round begins once the group has this many peers."),
    "verify_every": Setting(
        "verify_every", "Outer steps between comparisons of the outer states (gossip: updates of `status.digest`). 0: never."
    ),
    "optimize_topology": Setting(
        "optimize_topology", "Measures the paths and chooses the ring again whenever peers have joined."
    ),
    "rejoin_s": Setting("rejoin_ms", "Seconds for which a peer that has lost the run tries to join it again. 0: never."),
    "state_file": Setting(
        "state_file", "Holds the outer state in this file, mapped to memory. It is not a checkpoint: see `save`. None: in memory."
    ),
    "outer_state_device": Setting(
        "outer_state_device", '"cpu", or "cuda": the GPU of the parameters holds the outer state and computes the outer steps.'
    ),
    "share_buffers": Setting("", 'Buffers that newcomers receive: True (all), "persistent", a function of the name, or False.'),
    "share_frozen": Setting("", 'True: newcomers receive frozen parameters. "compare": others are refused. False: ignored.'),
    "masters": Setting("", "Float32 masters: their optimizer, a dict by name, tensors in order, or (parameter, master) pairs."),
    "find_masters": Setting("", "Searches for masters that overwrite averages. Other threads wait meanwhile."),
    "on_parameters_changed": Setting("", "Called after each change that the trainer makes to the parameters."),
    "leave": Setting("", "`finish` and the end of the `with` block leave the run. False: the communicator stays connected."),
    "name": Setting("name", 'The name of this training, such as "fold 2". A peer with another name is refused.'),
}

_GOSSIP = {"communicator": "Required. Connected or not. The trainer uses it from `join` on."}
OWN_MEANINGS = {
    "Local": {
        "communicator": "Not used by this method. Accepted so that programs can switch methods.",
        "island": f"{SETTINGS['island'].meaning} Each saves its part to a file of its own.",
    },
    "Gossip": _GOSSIP,
    "PushSum": _GOSSIP,
}
"""For each method, the settings whose meaning differs from that in SETTINGS."""

_DOCSTRING = """{summary}

Args:
{arguments}

Raises:
    TypeError: An argument has a wrong type, or {other_type_error}.
    ValueError: An argument is out of its range, or there is nothing to train.
    PCCLError: INVALID_ARGUMENT: settings that do not fit each other; the message names them.

Example:
    with pccl.torch.{method}(model{communicator}) as trainer:
        for batch in data:
            train(model, batch)
            trainer.step()
        trainer.finish()
"""


def _argument_line(method: str, parameter: inspect.Parameter) -> str:
    meaning = OWN_MEANINGS.get(method, {}).get(parameter.name, SETTINGS[parameter.name].meaning)
    default = parameter.default
    if default is not None and default is not parameter.empty:
        shown = f'"{default.name.lower()}"' if isinstance(default, enum.Enum) else default
        meaning += f" Default: {shown}."
    return f"    {parameter.name}: {meaning}"


def with_documented_settings[C: type](method: C) -> C:
    """Adds the arguments, the errors and an example to the docstring of a training method."""
    # Python drops all docstrings when it runs with -OO.
    if method.__doc__ is None:
        return method
    name = method.__name__
    parameters = inspect.signature(method).parameters
    if name == "Local":
        other_type_error = "a tensor cannot be trained"
    elif "island" in parameters:
        other_type_error = "there is neither a communicator nor an island, or both"
    else:
        other_type_error = "there is no communicator"
    method.__doc__ = _DOCSTRING.format(
        summary=inspect.cleandoc(method.__doc__),
        arguments="\n".join(_argument_line(name, parameter) for parameter in parameters.values()),
        other_type_error=other_type_error,
        method=name,
        communicator="" if name == "Local" else ", communicator=pccl.Communicator()",
    )
    return method
