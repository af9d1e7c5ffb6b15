"""The rule for which autosave a program takes, as one table.

test_autosave_folder.py has it with files, and test_share.py with trainers.
"""

import dataclasses

import pytest
from pccl.torch._checkpoint._autosaves import _training as groups
from pccl.torch._checkpoint._autosaves._experiment import experiment_of
from pccl.torch._checkpoint._autosaves._match import Autosave, Program, match
from pccl.torch._checkpoint._autosaves._training import Training

FACTS = {
    groups.PROGRAM: {"command": "a", groups.LAUNCHED: "a"},
    groups.SOURCE: {"train.py": "a"},
    groups.TRAINING: {"name": "None", "number": "1"},
    groups.MODEL: {"name": "/scratch/4815162/bert", "layers": "a"},
    groups.BASE: {"the model's name": "a", "the hyperparameter model_path": "a"},
    groups.ARGUMENT: {"seed": "1", "learning_rate": "0.1", "num_train_epochs": "3", "eval_steps": "5", "max_length": "9"},
    groups.HYPERPARAMETER: {"activation": '"ReLU"', "title": '"run_0104_191530"', "loader_workers": "2", "rank": "8"},
    groups.DATA_MODULE: {"batch_size": "16", "fold": "0", "data_dir": '"/a"', "csv_path": '"/scratch/4815162/a"'},
    groups.DATA: {"length": "800", "content": "a", "batch size": "16"},
    groups.SPLIT: {"choice of samples": "a"},
    groups.OPTIMIZER: {"lr": "0.1", "capturable": "false"},
}
STORED = Training(FACTS, "a", "a", "/logs/run_0104_191530", "0", "launcher", 0, [])
OTHERS = frozenset({"eval_steps"})


def changed(*facts, **start):
    """`facts` are groups, names and texts."""
    new = {group: dict(texts) for group, texts in FACTS.items()}
    for group, name, text in zip(facts[::3], facts[1::3], facts[2::3], strict=True):
        new[group][name] = text
    return dataclasses.replace(STORED, facts=new, **start)


# The autosaves. One of an earlier stage, or from before a restart, is finished in another directory.
UNFINISHED, FINISHED, EARLIER, ELSEWHERE, STAGE, RESTART = KINDS = "unfinished finished earlier elsewhere stage restart".split()
ALL = UNFINISHED, FINISHED, EARLIER, STAGE, RESTART
RESUMES = UNFINISHED, EARLIER
COMMAND = groups.PROGRAM, "command", "b"
DRAWN = {"drawn": ["the argument seed"]}
TABLE = {
    "nothing": (changed(), ALL),
    "an edit": (changed(groups.SOURCE, "train.py", "b"), (STAGE,)),
    "a later import": (changed(groups.SOURCE, "later.py", "a"), ALL),
    "the command": (changed(*COMMAND, command="b", recipe="b"), (UNFINISHED,)),
    "the arguments of a shell script": (changed(groups.PROGRAM, groups.LAUNCHED, "b", recipe="b"), (UNFINISHED,)),
    "workers in the command": (changed(*COMMAND, command="b"), ALL),
    "the array index": (changed(array_index="1"), (UNFINISHED, FINISHED, STAGE, RESTART)),
    "the path of the base": (changed(groups.MODEL, "name", "/scratch/4815977/bert"), ALL),
    "the weights of the base": (changed(groups.BASE, "the model's name", "b"), ()),
    "the layers": (changed(groups.MODEL, "layers", "b"), ()),
    "the name": (changed(groups.TRAINING, "name", "second"), ()),
    "the number in the process": (changed(groups.TRAINING, "number", "2"), ()),
    "the seed": (changed(groups.ARGUMENT, "seed", "2"), ()),
    "a drawn seed": (changed(groups.ARGUMENT, "seed", "5234", **DRAWN), (*RESUMES, STAGE, RESTART)),
    "data from a drawn seed": (
        changed(groups.ARGUMENT, "seed", "5234", groups.DATA, "content", "b", **DRAWN),
        (*RESUMES, STAGE, RESTART),
    ),
    "a seed from the array index": (changed(groups.ARGUMENT, "seed", "5234", array_index="1", **DRAWN), ()),
    "a seed from the command": (changed(groups.ARGUMENT, "seed", "5234", command="b", recipe="b", **DRAWN), ()),
    "a computed seed": (changed(groups.ARGUMENT, "seed", "1001", **DRAWN), ()),
    "unseeded data": (changed(groups.DATA, "content", "b", drawn=["the data's content"]), (UNFINISHED,)),
    "a drawn stamp of the run": (
        changed(groups.HYPERPARAMETER, "run_id", '"x7"', drawn=["the hyperparameter run_id"]),
        (*RESUMES, STAGE, RESTART),
    ),
    "a file that the training writes": (changed(groups.BASE, "the hyperparameter model_path", "b"), ALL),
    "a stamp in a path": (changed(groups.DATA_MODULE, "csv_path", '"/scratch/4815999/a"'), RESUMES),
    "the learning rate": (changed(groups.ARGUMENT, "learning_rate", "0.2"), ()),
    "the epochs": (changed(groups.ARGUMENT, "num_train_epochs", "4"), ()),
    "an argument of a subclass": (changed(groups.ARGUMENT, "max_length", "8"), ()),
    "another argument": (changed(groups.ARGUMENT, "eval_steps", "6"), RESUMES),
    "an argument of a newer version": (changed(groups.ARGUMENT, "new", "1"), RESUMES),
    "a hyperparameter": (changed(groups.HYPERPARAMETER, "activation", '"Tanh"'), ()),
    "a new hyperparameter": (changed(groups.HYPERPARAMETER, "dropout", "0.1"), ()),
    "the rank of an adapter": (changed(groups.HYPERPARAMETER, "rank", "4"), ()),
    "the workers": (changed(groups.HYPERPARAMETER, "loader_workers", "0"), RESUMES),
    "the directory's name": (
        changed(groups.HYPERPARAMETER, "title", '"run_0105_080000"', directory="/logs/run_0105_080000"),
        ALL,
    ),
    "another stamp": (changed(groups.HYPERPARAMETER, "title", '"run_0105_090000"', directory="/logs/run_0105_080000"), ()),
    "the fold": (changed(groups.DATA_MODULE, "fold", "1"), ()),
    "the folder of the data": (changed(groups.DATA_MODULE, "data_dir", '"/b"'), RESUMES),
    "the batch size": (changed(groups.DATA_MODULE, "batch_size", "8", groups.DATA, "batch size", "8"), RESUMES),
    "the number of samples": (changed(groups.DATA, "length", "801"), ()),
    "the samples": (changed(groups.DATA, "content", "b"), ()),
    "the split": (changed(groups.SPLIT, "choice of samples", "b"), ()),
    "the optimizer's rate": (changed(groups.OPTIMIZER, "lr", "0.2"), ()),
    "the optimizer's kernel": (changed(groups.OPTIMIZER, "capturable", "true"), RESUMES),
}


def takes(kind, own, stored=STORED, needs_command=False, **state):
    is_in_own_directory = kind in (UNFINISHED, FINISHED)
    autosave = Autosave(stored, kind not in RESUMES, is_in_own_directory, is_stage=kind == STAGE, **state)
    own = dataclasses.replace(own, start=int(kind == RESTART))
    return match(autosave, Program(own, needs_command, OTHERS)).obstacle is None


@pytest.mark.parametrize("change", TABLE)
def test_rule(change):
    own, taken = TABLE[change]
    stored = dataclasses.replace(STORED, drawn=own.drawn)
    assert {kind for kind in KINDS if takes(kind, own, stored)} == set(taken)


@pytest.mark.parametrize(
    ("name", "then", "now", "is_taken"),
    [
        ("lr", "0.000125", "0.000875", False),
        ("seed", "4815162", "4815163", False),
        ("steps", "1000000", "2000000", False),
        ("began", "1799100123", "1799100456", True),
    ],
)
def test_setting_in_the_name_of_a_directory_is_no_stamp(name, then, now, is_taken):
    stored, own = (changed(groups.HYPERPARAMETER, name, text, directory=f"/runs/{text}") for text in (then, now))
    assert takes(EARLIER, own, stored) == is_taken


@pytest.mark.parametrize(
    ("then", "now", "is_taken"),
    [
        ({}, {"default._peft_version_missing": "false"}, True),
        ({"default._peft_version_missing": "false"}, {}, True),
        ({"default._peft_version_missing": "true"}, {"default._peft_version_missing": "false"}, True),
        ({}, {"default.use_dora": "true"}, False),
        ({}, {"default.alpha_pattern.blocks.0._fc1": "16"}, False),
    ],
)
def test_mark_of_a_loaded_adapter_is_ignored(then, now, is_taken):
    stored, own = (dataclasses.replace(STORED, facts=FACTS | {groups.ADAPTER: one}) for one in (then, now))
    assert takes(FINISHED, own, stored) == is_taken
    assert (experiment_of(own, OTHERS) == experiment_of(stored, OTHERS)) == is_taken


def test_restart_can_shuffle_its_samples_anew():
    own = changed(groups.DATA, "content", "b", start=1)
    assert [match(Autosave(STORED, is_final, True), Program(own)).obstacle is None for is_final in (False, True)] == [True, False]


def test_folder_of_the_data_counts_if_the_samples_are_hidden():
    assert match(Autosave(STORED, False, True), Program(TABLE["the folder of the data"][0], are_samples_hidden=True)).obstacle


def test_owner_keeps_only_another_directory():
    assert [takes(kind, STORED, has_owner=True) for kind in RESUMES] == [True, False]


def test_restart_counts_only_under_the_same_launcher():
    assert not takes(RESTART, changed(launcher="another"))
    assert not takes(RESTART, changed(launcher=""), changed(launcher=""))


def test_written_seed_is_not_replaced_by_a_drawn_one():
    assert not takes(UNFINISHED, TABLE["a drawn seed"][0])


def test_command_stands_in_for_data_that_cannot_be_compared():
    changes = "the command", "workers in the command", "the arguments of a shell script"
    assert [takes(UNFINISHED, TABLE[one][0], needs_command=True) for one in changes] == [False, True, True]


@pytest.mark.parametrize("facts", [{}, {groups.SOURCE: FACTS[groups.SOURCE]}], ids=["2.5", "2.6"])
@pytest.mark.parametrize(("name", "taken"), [(None, (*RESUMES, STAGE)), ("settings", ()), ("data", ()), ("command", RESUMES)])
def test_hashes_stand_in_for_the_facts_that_a_release_lacks(facts, name, taken):
    """These releases have stored no job, so their finished runs need the user's answer."""
    hashes = {"settings": "a", "command": "a", "data": "a"}
    own = dataclasses.replace(STORED, facts=FACTS | {groups.HASH: hashes | ({name: "b"} if name else {})})
    assert {kind for kind in KINDS if takes(kind, own, Training(facts | {groups.HASH: hashes}, "a"))} == set(taken)


@pytest.mark.parametrize("change", [one for one in TABLE if "seed" not in one and "stamp" not in one and one != "an edit"])
def test_machines_agree_on_the_experiment_that_resumes(change):
    own, taken = TABLE[change]
    assert (experiment_of(own, OTHERS) == experiment_of(STORED, OTHERS)) == (UNFINISHED in taken) or "version" in change


def test_next_program_of_a_job_is_no_restart():
    stored = dataclasses.replace(STORED, job="77", **DRAWN)
    starts = (changed(groups.ARGUMENT, "seed", "5234", launcher="", job="77", requeues=count, **DRAWN) for count in (0, 1))
    assert [takes(ELSEWHERE, own, stored) for own in starts] == [False, True]
