"""A pass over a stream is an epoch under both frameworks, and the processes of a machine divide a stream as the script says."""

import collections
import math

import lightning
import pccl.torch
import pytest
import torch
import transformers
from frameworks import Net, in_processes
from streams import Plain, load_datasets, sharded, work
from torch.utils.data import DataLoader

BATCH, BATCHES = 4, 25
DATA = {"by position": lambda: Plain(BATCHES * BATCH), "parts": lambda: sharded(BATCHES, BATCH)}


def with_lightning(number, folder, data, options, settings):
    net, validations = Net(), []

    class Module(lightning.LightningModule):
        def training_step(self, batch, _):
            work()
            return net(**batch)["loss"]

        def validation_step(self, *_):
            validations.append((self.current_epoch, self.global_step, self.lr_schedulers().get_last_lr()[0]))

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), 0.032)
            return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]

    module = Module()
    module.net = net
    callbacks = [pccl.torch.LightningCallback(**settings)] if settings else []
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False, "enable_checkpointing": False}
    trainer = lightning.Trainer(
        default_root_dir=folder / str(number), callbacks=callbacks, num_sanity_val_steps=0, **quiet, **options
    )
    trainer.fit(module, DataLoader(DATA[data](), BATCH), DataLoader([0]))
    return validations, net.seen, net.layers[0].weight.tolist()


def with_transformers(number, folder, data, options, settings):
    net, validations = Net(), []

    class Validating(transformers.Trainer):
        def training_step(self, *arguments):
            work()
            return super().training_step(*arguments)

        def evaluation_loop(self, *arguments, **named):
            validations.append((math.floor(self.state.epoch), self.state.global_step, self.lr_scheduler.get_last_lr()[0]))
            return transformers.trainer_utils.EvalLoopOutput(None, None, {}, 1)

    quiet = {"use_cpu": True, "report_to": [], "disable_tqdm": True, "save_strategy": "no", "logging_strategy": "no"}
    arguments = transformers.TrainingArguments(
        folder / str(number), per_device_train_batch_size=BATCH, eval_strategy="epoch", **quiet, **options
    )
    callbacks = [pccl.torch.TransformersCallback(**settings)] if settings else []
    Validating(net, arguments, train_dataset=DATA[data](), eval_dataset=list(Plain(1)), callbacks=callbacks).train()
    return validations, net.seen, net.layers[0].weight.tolist()


@pytest.mark.parametrize("data", DATA)
@pytest.mark.parametrize(
    ("train", "options"),
    [
        (with_lightning, {"max_steps": 3 * BATCHES}),
        (with_lightning, {"max_epochs": 3}),
        (with_lightning, {"max_epochs": 3, "accumulate_grad_batches": 2}),
        (with_transformers, {"max_steps": 3 * BATCHES}),
        (with_transformers, {"max_steps": 3 * 13, "gradient_accumulation_steps": 2}),
    ],
    ids=lambda value: getattr(value, "__name__", str(value)),
)
def test_validations_and_rates_are_those_of_the_script_alone(master, tmp_path, train, options, data):
    [(expected, read, _)] = in_processes(1, train, tmp_path, data, options, None)
    results = in_processes(2, train, tmp_path, data, options, {"master": master, "min_peers": 2, "autosave": False})
    assert len(expected) == 3 and all(validations == expected for validations, _, _ in results)
    assert collections.Counter(tuple(batch) for _, seen, _ in results for batch in seen) == collections.Counter(map(tuple, read))
    assert results[0][2] == results[1][2]


def read_split(number, master, folder, shards):
    machine, rank = divmod(number, 2)
    torch.distributed.init_process_group("gloo", f"file://{folder}/store{machine}", rank=rank, world_size=2)
    load_datasets()
    from datasets.distributed import split_dataset_by_node

    dataset = split_dataset_by_node(sharded(shards, 320 // shards), rank, 2)
    before = [int(one["labels"]) for one in dataset]
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(3, 1))
    read = collections.defaultdict(list)
    with pccl.torch.Participant(model, master=master, loader=DataLoader(dataset, 4), epochs=2, min_peers=2) as peer:
        for epoch in peer.epochs():
            for batch in peer.batches():
                read[epoch] += batch["labels"].tolist()
                work()
                peer.step()
    assert [int(one["labels"]) for one in dataset] == before
    return read


@pytest.mark.parametrize("shards", [4, 5, 20])
def test_processes_with_split_dataset_by_node_read_each_sample_once(master, tmp_path, shards):
    results = in_processes(4, read_split, master, tmp_path, shards)
    for epoch in range(2):
        reads = collections.Counter(number for read in results for number in read[epoch])
        # A process repeats the last batch of the other one if the parts of their machine have an odd number.
        assert reads.keys() == set(range(320)) and reads.total() <= 320 + 2 * 4 * (shards == 20)
