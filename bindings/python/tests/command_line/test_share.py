"""`pccl-run --share` and `--host` with real launchers. test_crossing.py combines the attached callback with faults."""

import json
import os
import pathlib
import re
import shlex
import signal
import socket
import sys

import pccl.torch
import psutil
import pytest
import torch
from pccl.torch._checkpoint import _command
from saving import steps_in
from world import Child, free_port, program, until

TRAINER = pathlib.Path(__file__).parents[1] / "helpers/unchanged_trainer.py"


class Launch(Child):
    def find(self, pattern):
        found = super().find(pattern, 120)
        return found[found.re.groups]

    def ends(self, status=0):
        assert self.process.wait(120) == status, self.text()
        return self.text()


@pytest.fixture
def launch(tmp_path):
    started = []

    def start(*words, at="a", **variables):
        (home := tmp_path / at).mkdir(exist_ok=True)
        variables = {**os.environ, "XDG_STATE_HOME": home, "SLOW": tmp_path / "slow", "OMP_NUM_THREADS": "1", **variables}
        started.append(Launch([program("pccl-run"), *words], tmp_path / f"{len(started)}.log", cwd=home, env=variables))
        return started[-1]

    yield start
    for one in started:
        one.kill()


@pytest.fixture
def host():
    return f"--host=127.0.0.1:{free_port()}"


@pytest.mark.entrance
@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.timed)])
@pytest.mark.parametrize("kind", ["transformers", pytest.param("lightning", marks=pytest.mark.slow)])
def test_unchanged_trainer_survives_and_exports_one_model(kind, is_timed, launch, host, tmp_path):
    (tmp_path / "slow").touch()
    first = launch(*(command := ("--share", host, sys.executable, TRAINER, kind, "out")))
    printed = shlex.split(first.find("\n  pccl-run (.*)\n"))
    second = launch(*printed, at="b")
    until(lambda: all(any(tmp_path.glob(f"{at}/**/whole.json")) for at in "ab"), 120, "both have saved")
    first.process.kill()
    second.process.terminate()
    assert second.ends(75).endswith("the run is unfinished. The same command continues it\n")
    assert "\nexport" not in second.text() and "2 machines have trained" in second.text()
    assert "train together" in second.text() and "the final model is in" not in second.text()
    again = launch(*command), launch(*printed, at="b")
    assert shlex.split(again[0].find("\n  pccl-run (.*)\n")) == printed
    for one in again:
        one.find("(?s)has loaded the checkpoint.*\nbatch.*\nbatch.*\nbatch")
    (tmp_path / "slow").unlink()
    batches = [one.ends().count("batch\n") for one in again]
    shares = [int(one.find(r"(\d+) % of the run's samples")) for one in again]
    assert sum(batches) < 300 and shares == pytest.approx([100 * count / 300 for count in batches], abs=1)
    if is_timed:  # The shares follow the machines' speeds, which are equal only on an idle host.
        assert all(20 < share < 80 for share in shares)
    finished = {path.parent.name for path in tmp_path.glob("b/out/*/_pccl")}
    in_same_directory = {"at": "b", "STAMP": min(finished, default="")}  # and without a master
    asking = launch(*printed, **in_same_directory).ends(1)
    assert "Set PCCL_OLD_RUN=load" in asking and "starts again" not in asking and "\nexport" not in asking
    late = launch(*printed, **in_same_directory, PCCL_OLD_RUN="load")
    assert "batch\n" not in late.ends()
    assert all(pathlib.Path(one.find("the final model is in (.*), and")).exists() for one in (*again, late))
    assert len({one.find("\nexport .*") for one in (*again, late)}) == 1


@pytest.mark.parametrize("kind", ["lightning", pytest.param("transformers", marks=pytest.mark.slow)])
def test_stream_is_shared(kind, launch, host):
    text = launch("--share", host, sys.executable, TRAINER, kind, "out", STREAM="1").ends()
    assert "% of the run's samples" in text and "starts again" not in text and "batch\n" in text


def test_other_program_keeps_its_sitecustomize_and_fails(launch, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("own = 7")
    source = "import sys, sitecustomize; print(sitecustomize.own, {'pccl', 'torch'} & sys.modules.keys())"
    text = launch("--share", sys.executable, "-c", source, PYTHONPATH=tmp_path).ends(1)
    assert text.startswith("7 set()\npccl-run: nothing has attached")


def test_loop_without_a_trainer_is_refused_early_and_once(launch):
    source = """import torch
optimizer = torch.optim.SGD([torch.nn.Parameter(torch.ones(1))])
for step in range(1000):
    print("step", step, flush=True)
    optimizer.step()"""
    text = launch("--share", sys.executable, "-c", source).ends(1)
    assert text.count("step 39") == 1 and "step 40" not in text
    assert "cannot share its training: SGD has made 40 steps outside the Trainer class" in text


def test_refusal_is_not_restarted_without_share(launch):
    source = "from pccl.torch._base._launcher import refusal; print('begins', flush=True); raise refusal(ValueError('a cause'))"
    text = launch(sys.executable, "-c", source).ends(1)
    assert text.count("begins\n") == 1 and "is not restarted: a cause" in text


def test_settings_are_checked_before_the_start(launch):
    for setting in ("min_peers=1.5", "autosave=maybe", "rejoin_s=-1", "max_gb_per_hour=nan", "non_finite=skip"):
        assert f"{setting.split('=')[0]} is '{setting.split('=')[1]}'. Write" in launch("--share", "--set", setting, "true").ends(
            64
        )
    typed = (
        "autosave=Yes",
        "vary_data=0",
        "max_gb_per_hour=.5",
        "min_peers=1e3",
        "rejoin_s=10m",
        "share_frozen=compare",
        "name=No",
    )
    source = "import json, pccl.torch._frameworks._launched as it; print(json.dumps(it._settings()))"
    given = json.loads(launch("--share", *(f"--set={one}" for one in typed), sys.executable, "-c", source).find("{.*}"))
    assert [given[one.split("=")[0]] for one in typed] == [True, False, 0.5, 1000, 600, "compare", "No"]
    trimmed = launch("--share", "--set", "name=poems\r", "--set", "min_peers=2 ", sys.executable, "-c", source).find("{.*}")
    assert json.loads(trimmed).items() >= {"name": "poems", "min_peers": 2}.items()
    assert "not plain text" in launch("--share", "--set", os.fsdecode(b"name=caf\xe9"), "true").ends(64)
    assert "--master is damaged" in launch("--master", "pccl://127.0.0.1:1/K1.cut", "true").ends(64)
    assert "lacks a value" in launch("--share", "--set", "name", "true").ends(64)
    names = re.search("These exist: ([a-z_ ]+)", launch("--share", "--set", "min_pers=2", "true").ends(64))[1].split()
    for name in set(names) - {"autosave", "share_epochs"}:
        with pytest.raises((TypeError, ValueError, pccl.PCCLError)) as raised:
            pccl.torch.Participant(pccl.torch.AutoDiLoCo, torch.nn.Linear(1, 1), master="127.0.0.1:1", **{name: object()})
        assert not re.search("unexpected|unknown|has no setting", str(raised.value)), name


def test_master_outlives_the_program_while_others_need_it(launch, host, tmp_path):
    first = launch(host, "sh", "-c", "until [ -e end ]; do sleep 0.1; done # it's quoted")
    *_, join, _, _, script = shlex.split(first.find("\n  pccl-run (.*)\n"))
    assert script.endswith("it's quoted") and first.find("shown at http://")
    assert "Address already in use" in launch(host, "true", at="b").ends(1)
    with pccl.Communicator(join) as peer:
        peer.connect()
        (tmp_path / "a/end").touch()
        first.find("the master keeps running")
        peer.update_topology()
        assert first.process.poll() is None
    first.ends()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", int(host.rpartition(":")[2])))


def test_log_has_no_secret(launch, host):
    launched = launch(host, "--grace", "1s", "HF_TOKEN=hf_madeUp", "sleep", "60", PCCL_PRINT_JOIN_STRING="0")
    token = pathlib.Path(launched.find(r"""--token-file (\S+) HF_TOKEN="\${HF_TOKEN:\?}" sleep 60\n"""))
    assert token.stat().st_mode & 0o777 == 0o600 and "K1." not in launched.text() and "hf_madeUp" not in launched.text()
    with pccl.Communicator(token_file=str(token)) as peer:
        peer.connect()
    launched.process.terminate()
    launched.process.wait(60)


@pytest.mark.parametrize("is_python", [False, True])
def test_log_of_a_master_has_no_secret(is_python, tmp_path):
    command = [sys.executable, "-m", "pccl.master"] if is_python else [program("pccl-master"), "--no-http", "--no-journal"]
    environment = {**os.environ, "PCCL_PRINT_JOIN_STRING": "0", "XDG_STATE_HOME": str(tmp_path)}
    with Launch([*command, "--listen", "127.0.0.1:0"], env=environment) as master:
        token = pathlib.Path(master.find(r"PCCL_MASTER_FILE=(.+)\n"))
        assert token.stat().st_mode & 0o777 == 0o600 and "K1." not in master.text()
        with pccl.Communicator(token_file=str(token)) as peer:
            peer.connect()
        master.process.terminate()
        master.ends()
    assert not token.exists()


def test_launcher_takes_what_people_type(launch, host):
    port = host.rpartition(":")[2]
    for words in (
        ["--host", f"127.0.0.1:{port}", "--quiet"],
        [f"--host=localhost:{port}"],
        [f"--host=0.0.0.0:{port}"],
        ["--host", port],
    ):
        text = launch(*words, "SEED=7 8", "sh", "-c", 'echo "seed $SEED"').ends()
        assert re.search(rf'pccl://(?!0\.|localhost)\S+:{port}/\S+ SEED="\S+" sh', text) and "seed 7 8\n" in text, text
        assert ("cannot reach this address" in text) == ("pccl://127." in text and not re.search(r"127\.|local", " ".join(words)))
    assert "cannot reach this address" in launch(f"--host=127.0.0.2:{free_port()}", "true").ends()
    text = launch("--host", "my.machine", "true").ends(127)
    assert "--host=NAME" in text and "pccl://" not in text


@pytest.fixture
def join():
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        yield node.join_string


def terminate_all(launched):
    """As Slurm does."""
    found = [launched.process.pid, *(child.pid for child in psutil.Process(launched.process.pid).children(recursive=True))]
    for pid in reversed(found):
        os.kill(pid, signal.SIGTERM)


WITH_WORKERS = """
import sys, time, torch, pccl.torch
model, first = torch.nn.Linear(1, 1), int(sys.argv[1])
loader = torch.utils.data.DataLoader(range(first, first + 9000), num_workers=2, multiprocessing_context="fork")
next(iter(loader))
with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, loader=loader, epochs=1, checkpoint_dir="saved") as peer:
    for _ in peer.batches():
        print("at", peer.steps, flush=True)
        model.bias.data += 1
        time.sleep(0.02)
        peer.step()
"""


@pytest.mark.parametrize(
    ("start", "length"), [("fork", "epochs=1"), ("forkserver", "epochs=1"), ("forkserver", "total_steps=900")]
)
def test_signal_to_all_processes_keeps_the_steps(start, length, launch, join):
    source = WITH_WORKERS.replace("fork", start).replace("epochs=1", length)
    first = launch(sys.executable, "-c", source, "0", PCCL_MASTER=join)
    first.find("at 30\n")
    terminate_all(first)
    assert "Traceback" not in first.ends(75)
    again = launch(sys.executable, "-c", source, "9000", PCCL_MASTER=join)
    assert int(again.find(r"(?m)^at (\d+)\n")) >= 20
    assert ("differs from that of its checkpoint" in again.text()) == (length == "epochs=1")
    terminate_all(again)
    again.ends(75)


WITH_OTHER_CHILD = """
import multiprocessing, time, pccl.torch
child = multiprocessing.get_context("forkserver").Process(target=time.sleep, args=(600,))
child.start()
child.terminate()
child.join()
print("status", child.exitcode)
"""


def test_other_children_of_the_fork_server_end_on_sigterm(launch, join):
    assert f"status {-signal.SIGTERM}\n" in launch(sys.executable, "-c", WITH_OTHER_CHILD, PCCL_MASTER=join).ends()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lightning", "transformers"])
def test_trainer_saves_on_a_signal_to_all_processes(kind, launch, join, tmp_path):
    (tmp_path / "slow").touch()
    first = launch("--share", "--master", join, sys.executable, TRAINER, kind, "out")
    first.find("(?s)batch\n.*batch\n")
    terminate_all(first)
    assert "\nexport" not in first.ends(75) and any(tmp_path.glob("a/**/whole.json"))


WITH_LAUNCHER = """
import os, time, torch, pccl.torch, torch.distributed as dist
def work(rank):
    dist.init_process_group("gloo", init_method=f"file://{os.getcwd()}/store{os.getppid()}", rank=rank, world_size=2)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    with pccl.torch.Participant(pccl.torch.AutoDiLoCo, model, loader=range(9000), epochs=1, checkpoint_dir="saved") as peer:
        for _ in peer.batches():
            print(f"at {peer.steps}\\n", end="", flush=True)
            model.module.bias.data += 1
            time.sleep(0.02)
            peer.step()
torch.multiprocessing.start_processes(work, nprocs=2, start_method="fork")
"""


def test_workers_of_a_launcher_save_on_a_signal_to_all_processes(launch, join):
    first = launch(sys.executable, "-c", WITH_LAUNCHER, PCCL_MASTER=join, GLOO_SOCKET_IFNAME="lo")
    first.find("at 30\n")
    terminate_all(first)
    assert "Traceback" not in first.ends(75)
    again = launch(sys.executable, "-c", WITH_LAUNCHER, PCCL_MASTER=join, GLOO_SOCKET_IFNAME="lo")
    assert int(again.find(r"(?m)^at (\d+)\n")) >= 20
    terminate_all(again)
    again.ends(75)


WITH_LAST_CHECKPOINT = """
import os, sys, torch, transformers
class Net(transformers.PreTrainedModel):
    config_class = transformers.PretrainedConfig
    def __init__(self, config):
        super().__init__(config)
        self.linear = torch.nn.Linear(4, 4)
        self.post_init()
    def forward(self, labels, **_):
        print("batch", flush=True)
        return {"loss": (self.linear(labels) - labels).square().mean()}
if not os.path.isdir("out"):
    os.mkdir("out")
    Net(transformers.PretrainedConfig()).save_pretrained("base")
last = transformers.trainer_utils.get_last_checkpoint("out")
net = Net.from_pretrained(last if last and sys.argv[1] == "weights" else "base")
if sys.argv[1] == "adapter":
    import peft
    fresh = peft.LoraConfig(target_modules=["linear"])
    net = peft.PeftModel.from_pretrained(net, last, is_trainable=True) if last else peft.get_peft_model(net, fresh)
out, rate = os.environ["OUT"], float(os.environ["RATE"])
arguments = transformers.TrainingArguments(out, max_steps=10, learning_rate=rate, save_strategy="no")
rows = [{"labels": row} for row in torch.randn(80, 4, generator=torch.Generator().manual_seed(0))]
transformers.Trainer(net, arguments, train_dataset=rows).train(resume_from_checkpoint=bool(last) and out == "out")
print("export", [one.tolist() for one in net.parameters() if one.requires_grad])
if sys.argv[1] == "weights" and out == "out":
    arguments = transformers.TrainingArguments("second", max_steps=3, save_strategy="no")
    transformers.Trainer(net, arguments, train_dataset=rows).train()
if sys.argv[1] == "adapter" and out == "out":
    arguments = transformers.TrainingArguments(out, max_steps=3, save_strategy="no")
    fold = transformers.Trainer(peft.get_peft_model(Net.from_pretrained("base"), fresh), arguments, train_dataset=rows)
    fold.train(resume_from_checkpoint=transformers.trainer_utils.get_last_checkpoint(out))
"""


@pytest.mark.slow
@pytest.mark.parametrize("takes", ["weights", "adapter", "flag"])
def test_script_that_uses_its_last_checkpoint_trains_nothing_twice(takes, launch, join):
    def start(rate, out="out", answer="load"):
        command = sys.executable, "-c", WITH_LAST_CHECKPOINT, takes
        return launch("--share", "--master", join, *command, RATE=rate, OUT=out, PCCL_OLD_RUN=answer)

    assert (first := start("0.01")).ends().count("batch\n") == (10 if takes == "flag" else 13)
    if takes == "flag":
        assert start("0.02").ends().count("batch\n") == 10
        return
    assert "batch\n" not in (again := start("0.01")).ends() and again.find("\nexport .*") == first.find("\nexport .*")
    text = start("0.02").ends(1)
    assert "a checkpoint with other settings or data" in text and "batch\n" not in text and "starts again" not in text
    assert start("0.02", "next stage").ends().count("batch\n") == 10
    assert start("0.01", answer="ignore").ends().count("batch\n") == 13


EXPERIMENTS = """
import json, os, pathlib, sys, torch
rows = [{"labels": row} for row in torch.randn(64, 4, generator=torch.Generator().manual_seed(0))]
class Net(torch.nn.Linear):
    def forward(self, labels):
        self.batches += 1
        return {"loss": (super().forward(labels) - labels.square()).square().mean()}
def with_transformers(net, folder, seed, lr):
    class Subclass(transformers.Trainer):
        def create_optimizer(self):
            self.optimizer = self.optimizer or torch.optim.AdamW(parameters, lr)
            return self.optimizer
    parameters = net.parameters()  # only one optimizer can be made of them
    arguments = transformers.TrainingArguments(folder, num_train_epochs=1, seed=seed, save_strategy="no", use_cpu=True)
    Subclass(net, arguments, train_dataset=rows).train()
def with_lightning(net, folder, seed, lr):
    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return self.net(**batch)
        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), lr)
    lightning.seed_everything(seed)
    (module := Module()).net = net
    trainer = lightning.Trainer(max_epochs=1, default_root_dir=folder, accelerator="cpu", enable_progress_bar=False, logger=False)
    trainer.fit(module, torch.utils.data.DataLoader(rows, 8))
globals()[sys.argv[1]] = __import__(sys.argv[1])
globals()[sys.argv[1]].Trainer, torch.optim.AdamW([torch.zeros(1)])  # their imports come before the forks
import pccl, pccl.torch._checkpoint._command
for number, line in enumerate(pathlib.Path("starts").read_text().splitlines()):  # each child is one start of the same command
    if os.fork():
        assert os.wait()[1] == 0
        continue
    *settings, edit = json.loads(line)
    if edit.isdecimal():
        pccl.torch._checkpoint._command.main(["roll-back", settings[0], edit])
    elif edit:
        pathlib.Path(__file__).write_text(pathlib.Path(__file__).read_text() + edit)
    pccl.torch._checkpoint._save_schedule.PACE = pccl.torch._checkpoint._save_schedule.Pace(longest_s=0)
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        os.environ.update(PCCL_MASTER=node.join_string, PCCL_LEAVE_FILE="", PCCL_OLD_RUN="load" * (number in (1, 8, 10)))
        (net := Net(4, 4)).batches = 0
        globals()[f"with_{sys.argv[1]}"](net, *settings)
    print(f"\\nstart {number}: {net.batches} batches, {net.weight.sum().item()}", flush=True)
    os._exit(0)
"""


@pytest.mark.parametrize("kind", ["transformers", "lightning"])
def test_finished_run_is_reused_only_with_equal_facts(kind, launch, tmp_path, capsys):
    starts = [  # the directory, the seed, the learning rate, an edit or a roll-back; the batches that it must train on
        ("job-4815162", 1, 0.01, "", 8),
        ("job-4815162", 1, 0.01, "", 0),
        ("job-4815163", 2, 0.01, "", 8),
        ("2027-01-04/10-00-00", 1, 0.01, "", 8),
        ("2027-01-04/10-05-00", 1, 0.01, "", 8),
        ("2027-01-05/09-00-00", 1, 0.02, "", 8),
        ("job-4815162", 1, 0.01, "48", "some"),
        ("job-4815162", 1, 0.01, "# a comment\n", 8),
        ("job-4815163", 2, 0.01, "56", "some"),
        ("2027-01-05/09-00-00", 1, 0.03, "56", 8),
        ("2027-01-06/09-00-00", 1, 0.02, "", "some"),
    ]
    (home := tmp_path / "a").mkdir()
    (home / "train.py").write_text(EXPERIMENTS)
    (home / "starts").write_text("".join(json.dumps(one[:-1]) + "\n" for one in starts))
    text = launch("--share", "--failures", "1", "--master", "127.0.0.1:1", sys.executable, "train.py", kind).ends()
    results = re.findall(r"\nstart \d+: (\d+) batches, (.*)", text)
    assert [{"0": 0, "8": 8}.get(batches, "some") for batches, _ in results] == [one[-1] for one in starts], text
    assert results[0][1] == results[1][1]
    assert "seed is 2 instead of 1" in text and "the optimizer's lr is 0.03 instead of 0.02" in text
    assert "it has finished in the directory of an earlier start" in text
    assert re.search("without the checkpoint .*: the file train.py has changed", text)
    assert "since this training's checkpoint was saved, the file train.py has changed" in text
    _command.main(["list", str(home / "job-4815163")])
    assert re.search(r"000000000064-\w+ +epoch 1.00 .*rolled back, final\n", listed := capsys.readouterr().out)
    assert re.search(r"000000000064-\w+ +epoch 1.00 .*resumes, final\n", listed)


WITH_LAST_VALIDATION = """
import os, time, torch, transformers
class Net(torch.nn.Linear):
    def forward(self, labels):
        print("batch" if self.training else f"validates {self.weight.sum().item()}", flush=True)
        time.sleep(0 if self.training else float(os.environ["VALIDATION"]))
        return {"loss": (super().forward(labels) - labels.square()).square().mean()}
rows, net = [{"labels": row} for row in torch.randn(64, 4, generator=torch.Generator().manual_seed(0))], Net(4, 4)
arguments = transformers.TrainingArguments("out", num_train_epochs=1, eval_strategy="epoch", save_strategy="no", use_cpu=True)
transformers.Trainer(net, arguments, train_dataset=rows, eval_dataset=rows[:8]).train()
print("export", net.weight.sum().item())
"""


def test_notice_in_the_last_validation_loses_no_step(launch, join):
    command = "--share", "--master", join, "--grace", "1s", sys.executable, "-c", WITH_LAST_VALIDATION
    weights = (first := launch(*command, VALIDATION="100")).find("validates (.*)\n")
    first.process.terminate()
    first.ends(75)
    assert f"export {weights}\n" in (text := launch(*command, VALIDATION="0").ends()) and text.count("batch\n") <= 1


# Without --local-addr, torchrun waits for ever on a machine whose own name does not resolve.
TORCHRUN = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--local-addr", "127.0.0.1"]
LAUNCHERS = {
    "torchrun": [*TORCHRUN, "--nproc-per-node", "1", "train.py"],
    "accelerate": [sys.executable, "-m", "accelerate.commands.launch", "--num_processes", "1", "train.py"],
    "trap": ["sh", "-c", f"trap 'kill $!; exit 143' TERM; {sys.executable} train.py & wait"],
}


@pytest.mark.parametrize("launcher", ["torchrun", pytest.param("accelerate", marks=pytest.mark.slow), "trap"])
def test_launcher_outlasts_a_signal_to_all_processes(launcher, launch, join, tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a/train.py").write_text(WITH_WORKERS.replace("int(sys.argv[1])", "0") + "print('export')")
    first = launch(*LAUNCHERS[launcher], PCCL_MASTER=join)
    first.find("at 30\n")
    terminate_all(first)
    assert "export" not in first.ends(75).split("\n") and steps_in(tmp_path / "a/saved")[-1] > 30
    # The other launchers report their first worker's status with a traceback of their own.
    assert launcher != "trap" or "Traceback" not in first.text()


@pytest.mark.parametrize("launcher", ["script", "torchrun"])
def test_unfinished_status_stops_a_script_and_starts_nothing_again(launcher, launch, join, tmp_path):
    (tmp_path / "a").mkdir()
    crawls_until_asked = """        time.sleep(0.3 * (peer.steps > 30 and "CRAWLS" in os.environ))\n"""
    source = WITH_WORKERS.replace("int(sys.argv[1])", "0").replace("9000", "100").replace("import sys", "import os")
    (tmp_path / "a/train.py").write_text(source + crawls_until_asked)
    command = ["sh", "-ec", f"{shlex.join(LAUNCHERS.get(launcher, [sys.executable, 'train.py']))}; echo published"]
    first = launch(*command, PCCL_MASTER=join, CRAWLS="1")
    first.find("at 30\n")
    first.process.terminate()
    assert "published" not in (text := first.ends(75)) and "starts again" not in text
    assert text.endswith("the run is unfinished. The same command continues it\n")
    assert (text := launch(*command, PCCL_MASTER=join).ends()).endswith("published\n")
    assert "at 99\n" in text and "at 10\n" not in text


def test_unfinished_status_is_not_that_of_a_failure_or_of_an_own_stop(launch, join):
    options = "--failures", "1", sys.executable, "-c"
    for end, status in (("1 / 0", 1), ("sys.exit()", 0), ("break", 0)):
        text = launch(*options, f"{WITH_WORKERS}        if peer.steps % 5 == 0: {end}", "0", PCCL_MASTER=join).ends(status)
        assert "the run is unfinished" not in text
    assert "starts again" not in launch("sh", "-c", "exit 75", PCCL_MASTER=join).ends(75)
    killed = launch("--grace", "1s", "sh", "-c", "echo began; exec sleep 100", PCCL_MASTER=join)
    killed.find("began")
    killed.process.terminate()
    killed.ends(75)
    script = 'echo over > "$PCCL_LEAVE_FILE.outcome"; echo began; exec sleep 100'
    (between_stages := launch("--grace", "1s", "sh", "-c", script, PCCL_MASTER=join)).find("began")
    between_stages.process.terminate()
    between_stages.ends(75)
    launch("--unfinished-status", "0", "sh", "-c", "exit 75", PCCL_MASTER=join).ends(0)
    launch("--unfinished-status", "42", "sh", "-c", "exit 75", PCCL_MASTER=join).ends(42)
    missed = 'echo missed > "$PCCL_LEAVE_FILE.outcome"; exit 75'
    assert "starts again" not in launch("sh", "-c", missed, PCCL_MASTER=join).ends(69)


def test_plain_launcher_leaves_the_path_of_python(launch, tmp_path):
    (tmp_path / "job.sh").write_text('echo "${PYTHONPATH:-src}" # before torchrun')
    assert launch("sh", tmp_path / "job.sh", PYTHONPATH="").ends() == "src\n"
    assert launch("printenv", "PYTHONPATH", PYTHONPATH="own").ends() == "own\n"


WITH_HANDLER = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("saved", flush=True)))
print("waits with", os.environ["PYTHONPATH"], flush=True)
for _ in range(10_000):  # Python does not end a sleep for a signal that arrived just before it.
    time.sleep(0.01)
"""


def test_signal_to_the_group_reaches_the_handler_of_a_worker(launch, join, tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a/train.py").write_text(WITH_HANDLER)
    first = launch(*LAUNCHERS["torchrun"], PCCL_MASTER=join, PYTHONPATH=(path := os.environ.get("PYTHONPATH", "own")))
    assert first.find("waits with (.*)\n") == path
    for pid in (first.process.pid, psutil.Process(first.process.pid).children()[0].pid):  # the worker has a group of its own
        os.kill(pid, signal.SIGTERM)
    assert "saved\n" in first.ends(75)
