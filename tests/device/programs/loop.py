"""Trains a small network in a PyTorch loop: alone, or as one of two machines. The options select common ways to use a GPU."""

import argparse
import contextlib
import itertools

import role
import torch
from recipe import EPOCHS, GraphRecipe, Recipe

import pccl.torch

STEPS_PER_ROUND = 10


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--device", choices=("cuda", "cpu"), required=True)
    parser.add_argument("--precision", choices=("float32", "float16", "bfloat16"), default="float32")
    parser.add_argument("--accumulation", type=int, default=1)
    parser.add_argument("--workers", type=int, default=0, help="the loader's processes")
    parser.add_argument("--compile", metavar="MODE", help="a mode of torch.compile")
    parser.add_argument("--cuda-graph", action="store_true")
    parser.add_argument("--convolutions", action="store_true")
    parser.add_argument("--side-stream", action="store_true", help="train on a stream that is not the default one")
    parser.add_argument("--second-on-cpu", action="store_true", help="the second machine has no GPU")
    parser.add_argument("--fsdp", action="store_true")
    parser.add_argument("--offload", action="store_true", help="FSDP2 holds the parameters on the host")
    parser.add_argument("--muon", action="store_true")
    parser.add_argument("--deterministic", action="store_true")
    parser.add_argument("--method", help="a method with fixed rounds, in place of AutoDiLoCo with shared epochs")
    parser.add_argument("--outer-state", choices=("cuda", "cpu"), default="cpu")
    parser.add_argument("--kill-after", type=int, metavar="STEPS", help="kill the second machine once")
    return parser.parse_args()


def train_alone(recipe: Recipe) -> None:
    accumulation = recipe.options.accumulation
    batches = itertools.chain.from_iterable(itertools.repeat(recipe.loader, EPOCHS))
    for number, batch in enumerate(batches, 1):
        ends_step = number % accumulation == 0
        recipe.train(batch, accumulation, ends_step)
        if ends_step:
            recipe.scheduler.step()


def train_in_fixed_rounds(recipe: Recipe) -> None:
    torch.manual_seed(int(role.IS_SECOND))  # Each machine shuffles the data in its own way.
    method = getattr(pccl.torch, recipe.options.method)
    settings = {"outer_state_device": "cuda"} if recipe.options.outer_state == "cuda" else {}
    with (
        pccl.Communicator() as communicator,
        method(
            recipe.model, communicator=communicator, min_peers=2, sync_every=STEPS_PER_ROUND, outer_optimizer="auto", **settings
        ) as trainer,
    ):
        for batch in itertools.chain.from_iterable(itertools.repeat(recipe.loader)):
            recipe.train(batch)
            recipe.scheduler.step()
            if trainer.step().inner_steps >= recipe.total_steps:
                break
        trainer.finish(last_round=True)


def train_in_shared_epochs(recipe: Recipe) -> None:
    options = recipe.options
    accumulates = options.accumulation > 1
    kill = role.Kill(options.kill_after)
    with pccl.torch.Participant(
        pccl.torch.AutoDiLoCo,
        recipe.model,
        optimizer=recipe.optimizer,
        scheduler=recipe.scheduler,
        loader=recipe.loader,
        epochs=EPOCHS,
        scale_lr=True,
        accumulation=options.accumulation if accumulates else None,
        checkpoint_dir="checkpoints",
        min_peers=2,
        outer_state_device=options.outer_state,
    ) as peer:
        for batch in peer.batches():
            role.act_as_larger_model()
            if accumulates:
                loss = recipe.train(batch, peer.accumulation, peer.ends_step, peer.clip_grad_norm_)
                if not peer.ends_step:
                    continue
            else:
                loss = recipe.train(batch)
            recipe.scheduler.step()
            peer.step(loss)
            kill.count_step()


def side_stream() -> torch.cuda.StreamContext:
    stream = torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    return torch.cuda.stream(stream)


def main() -> None:
    options = parse_options()
    device = "cpu" if options.second_on_cpu and role.IS_SECOND else options.device
    torch.use_deterministic_algorithms(options.deterministic)
    recipe = GraphRecipe(options, device) if options.cuda_graph else Recipe(options, device)
    with side_stream() if options.side_stream else contextlib.nullcontext():
        if role.IS_ALONE:
            train_alone(recipe)
        elif options.method:
            train_in_fixed_rounds(recipe)
        else:
            train_in_shared_epochs(recipe)
        role.report(recipe.model, recipe.held_out_loss(), device)
    if options.fsdp:
        torch.distributed.destroy_process_group()


if __name__ == "__main__":
    main()
