"""The hooks for the beginning and the end of a step see each step of the run once and in order, as on one machine."""

import random
import time

import frameworks
import lightning
import pccl.torch
import pytest
import torch
import transformers
from pccl.torch._frameworks import _replay
from pccl.torch._frameworks._replay import Call, Replayer, StepHooks

ROWS = [{"input_ids": row} for row in torch.randint(8, (240, 5), generator=torch.Generator().manual_seed(0))]
BATCH = 2
STEPS = 2 * len(ROWS) // BATCH


def alone(steps, pairs):
    ends = [step + (pair + 1 == pairs) for step in range(steps) for pair in range(pairs)]
    return [call for number, end in enumerate(ends) for call in (Call(False, number // pairs), Call(True, end))]


@pytest.mark.parametrize("pairs", [1, 4])
def test_hooks_get_the_calls_of_one_machine_whatever_the_jumps(pairs):
    dice = random.Random(pairs)
    hooks = StepHooks(0)
    seen = []
    step = 0
    while step < 500:
        if hooks.begin():
            seen.append(Call(False, step))
        step = min(500, step + dice.choice([0, 1, 1, 2, 7]))
        seen += hooks.reach(step, pairs, is_divided=True)
    assert seen == alone(500, pairs)


def test_hook_that_cannot_keep_up_is_named(monkeypatch):
    monkeypatch.setattr(_replay, "_LONGEST_REPLAY_S", 0.005)
    replayer = Replayer()

    def replay(steps):
        replayer.replay(alone(steps, 1), ["quick", 0.002], lambda owner, *_: owner == "quick" or time.sleep(owner))

    for steps in (8, 2, 8, 8, 12):
        replay(steps)
    with pytest.raises(RuntimeError, match="cannot keep up.*hooks of float"):
        replay(20)


class Net(torch.nn.Module):
    def __init__(self, pause_s):
        super().__init__()
        self.table = torch.nn.Embedding(8, 1)
        self.pause_s = pause_s
        self.batches = 0

    def forward(self, input_ids):
        time.sleep(self.pause_s)
        self.batches += 1
        return {"loss": self.table(input_ids).square().mean()}


def with_transformers(net, folder, accumulation, settings, ends_epochs=False):
    seen = []

    class Hooks(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            seen.append(Call(False, state.global_step))

        def on_step_end(self, args, state, control, **_):
            seen.append(Call(True, state.global_step))
            control.should_epoch_stop |= ends_epochs

    arguments = transformers.TrainingArguments(
        folder, num_train_epochs=2, per_device_train_batch_size=BATCH, gradient_accumulation_steps=accumulation, use_cpu=True,
        report_to=[], save_strategy="no", disable_tqdm=True, include_num_input_tokens_seen="all",
    )  # fmt: skip
    callbacks = [Hooks(), pccl.torch.TransformersCallback(pccl.torch.AutoDiLoCo, **settings)]
    trainer = transformers.Trainer(net, arguments, train_dataset=ROWS, callbacks=callbacks)
    trainer.train()
    assert trainer.state.num_input_tokens_seen == pytest.approx(2 * 5 * len(ROWS), rel=0.02)
    return [seen]


def with_lightning(net, folder, accumulation, settings, ends_epochs=False):
    of_module = []
    of_callback = []

    class Module(lightning.LightningModule):
        def on_train_batch_start(self, *_):
            of_module.append(Call(False, self.global_step))
            return -1 if ends_epochs and self.global_step else None

        def training_step(self, batch):
            return self.net(**batch)["loss"]

        def on_train_batch_end(self, *_):
            of_module.append(Call(True, self.global_step))
            self.log("calls", float(len(of_module)))

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    hooks = lightning.pytorch.callbacks.LambdaCallback(
        on_train_batch_start=lambda trainer, *_: of_callback.append(Call(False, trainer.global_step)),
        on_train_batch_end=lambda trainer, *_: of_callback.append(Call(True, trainer.global_step)),
    )
    module = Module()
    module.net = net
    lightning.Trainer(
        accelerator="cpu", max_epochs=2, accumulate_grad_batches=accumulation, logger=False, enable_checkpointing=False,
        enable_progress_bar=False, callbacks=[hooks, pccl.torch.LightningCallback(pccl.torch.AutoDiLoCo, **settings)],
    ).fit(module, torch.utils.data.DataLoader(ROWS, BATCH))  # fmt: skip
    return [of_module, of_callback]


def member(number, program, master, folder, accumulation):
    settings = {"master": master, "min_peers": 2, "share_epochs": True, "scale_lr": True}
    net = Net(0.005 + 0.01 * number)
    return program(net, folder / str(number), accumulation, settings), net.batches


@pytest.mark.parametrize("accumulation", [1, 4])
@pytest.mark.parametrize("program", [with_transformers, with_lightning])
def test_hooks_of_each_machine_see_every_step_once(master, tmp_path, program, accumulation):
    steps = STEPS // accumulation
    for lists, batches in frameworks.in_processes(2, member, program, master, tmp_path, accumulation):
        assert 0 < batches < STEPS
        for seen in lists:
            assert [call.is_end for call in seen] == [False, True] * (len(seen) // 2)
            if program is with_transformers or accumulation == 1:
                assert seen == alone(steps, 1)
            else:
                assert [call.step for call in seen] == sorted(call.step for call in seen)
                assert {call.step for call in seen} == set(range(steps + 1))
                assert len(seen) // 2 >= STEPS


@pytest.mark.parametrize("program", [with_transformers, with_lightning])
def test_program_that_ends_a_shared_epoch_stops(master, tmp_path, program):
    net = Net(0)
    with pytest.raises(ValueError, match="cannot end a shared epoch early"):
        program(net, tmp_path, 1, {"master": master, "share_epochs": True}, ends_epochs=True)
    assert net.batches == 1
