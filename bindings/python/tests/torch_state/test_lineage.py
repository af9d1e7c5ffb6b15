"""A trained model is never lost (docs/reference/resuming.md), and keeping it takes no memory."""

import os
import signal
import threading
import time

import numpy as np
import pccl
import pytest
from world import all_at_once, finish, script, until

torch = pytest.importorskip("torch")
import pccl.torch  # noqa: E402

PARAMETERS = 8_000_000
PRELUDE = f"""
import os, re, signal, sys, time, torch, pccl, pccl.torch
N = {PARAMETERS}
def memory(field, file="/proc/self/status"):
    return int(re.search(field + r":\\s*(\\d+)", open(file).read())[1]) * 1024 / N
def model_of(value, count=N):
    return torch.nn.ParameterList([torch.full((count,), float(value))])
master, *arguments = sys.argv[1:]
"""


def peer(source, *arguments):
    return script(PRELUDE + "if True:" + source, *arguments)


@pytest.mark.parametrize("count", [1000, 1_100_000])
def test_operator_ends_the_wait_and_the_member_keeps_its_state(tmp_path, count):
    with pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=2) as node:
        node.run()
        master = f"127.0.0.1:{node.port}"
        trained = peer(
            """
            model = model_of(0, int(arguments[0]))
            with pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1) as diloco:
                model[0].data += 2
                print(f"{diloco.step().lineage:07x}")
                before = diloco.outer_parameters()["0"]
                os.kill(os.getpid(), signal.SIGSTOP)
                try:
                    while True:
                        diloco.step()
                        before = diloco.outer_parameters()["0"]
                except pccl.PCCLError as error:
                    print(error)
                assert diloco.outer_parameters()["0"].min() >= before.min() > 1
                diloco.save(arguments[1])
            """,
            *(master, count, tmp_path / "saved"),
        )
        try:
            lineage = trained.stdout.readline().strip()
            until(lambda: lineage in pccl.read_status(master)["summary"], 20)
            fresh = pccl.torch.DiLoCo(
                torch.nn.ParameterList([torch.zeros(count)]), communicator=pccl.Communicator(master), sync_every=1
            )
            with pytest.raises(pccl.PCCLTimeoutError):
                fresh.join(timeout=1)
            node.command("end_wait")
            with fresh:
                for _ in range(10):  # the further run wins
                    fresh.step()
                trained.send_signal(signal.SIGCONT)
                end = time.monotonic() + 30
                while trained.poll() is None and time.monotonic() < end:
                    time.sleep(0.02)
                    assert not fresh.step().state_received
            out, _ = finish(trained)
        finally:
            trained.kill()
    assert f"run id {lineage}" in out and f"run id {fresh.status.lineage:07x}" in out
    again = pccl.torch.Local(torch.nn.ParameterList([torch.zeros(count)]))
    again.load(tmp_path / "saved")
    assert again.status.lineage == int(lineage, 16)


def test_push_sum_saves_its_model_after_a_failed_rejoin(master, tmp_path):
    model = torch.nn.ParameterList([torch.full((100,), 5.0)])
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        lost = pccl.torch.PushSum(model, communicator=pccl.Communicator(f"127.0.0.1:{node.port}"), sync_every=1, rejoin_s=0.2)
        lost.join()
    with pytest.raises(pccl.PCCLError):
        for _ in range(1000):
            lost.step()
    lost.save(tmp_path / "exact", exact=True)
    again = pccl.torch.PushSum(model, communicator=pccl.Communicator(master), sync_every=1)
    again.load(tmp_path / "exact")
    with again:
        again.step()
    assert torch.all(model[0] == 5)


def test_join_after_a_timeout_leaves_the_other_member_alone(master):
    models = [torch.nn.ParameterList([torch.zeros(100)]) for _ in range(2)]
    slow, hasty = (pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1) for model in models)
    pause, ended = threading.Lock(), threading.Event()

    def train():
        with slow:
            while not ended.wait(0.01):
                with pause:
                    pass
                slow.step()

    def interrupt_and_join():
        try:
            until(lambda: slow.status.outer_steps > 0, 20)
            with hasty:
                with pause, pytest.raises(pccl.PCCLTimeoutError):
                    while True:
                        hasty.step(timeout=0.5)
                hasty.join(timeout=20)
                assert hasty.step().world_size == 2
        finally:
            ended.set()

    all_at_once(train, interrupt_and_join)


def test_fetch_raises_if_its_source_is_gone(master):
    source = script(
        """
        import sys, time, numpy as np, pccl
        state = pccl.SharedState([pccl.TensorInfo(np.ones(1 << 16, "f"), f"t{i}") for i in range(1024)])
        with pccl.Communicator(sys.argv[1]) as communicator:
            communicator.connect()
            communicator.offer_shared_state(state)
            print("offered")
            time.sleep(60)
        """,
        master,
    )
    source.stdout.readline()
    tensors = [np.zeros(1 << 16, "f") for _ in range(1024)]
    threading.Thread(target=lambda: (until(lambda: tensors[0][-1] == 1, 30), source.kill()), daemon=True).start()
    with pccl.Communicator(master) as communicator, pytest.raises(pccl.PCCLError, match="partly the run's") as raised:
        communicator.connect(fetch=pccl.SharedState([pccl.TensorInfo(tensor, f"t{i}") for i, tensor in enumerate(tensors)]))
    source.communicate()
    assert raised.value.result == pccl.Result.NO_SHARED_STATE_AVAILABLE


def test_offer_serves_again_after_a_trainer(master):
    offered, fetched = np.arange(1000, dtype="f"), np.zeros(1000, "f")
    with pccl.Communicator(master) as member, pccl.Communicator(master) as newcomer:
        member.connect()
        member.offer_shared_state(pccl.SharedState([pccl.TensorInfo(offered, "table")]))
        with pccl.torch.DiLoCo(torch.nn.Linear(1024, 1024), communicator=member, sync_every=1) as diloco:
            diloco.finish()
        state = pccl.SharedState([pccl.TensorInfo(fetched, "table")])
        joining = threading.Thread(target=lambda: newcomer.connect(fetch=state, timeout=30))
        joining.start()
        until(member.are_peers_pending, 30)
        member.update_topology()
        joining.join()
    assert np.array_equal(fetched, offered)


def test_checkpoints_and_forks_hold_no_copy_of_the_state(master, tmp_path):
    source = """
        model = model_of(0)
        with pccl.torch.Participant(pccl.torch.DiLoCo, model, master=master, sync_every=1) as first:
            model[0].data += 1
            first.step()
            training = memory("RssAnon")
            state = first.state_dict()
            torch.save(state, arguments[0])
            assert memory("RssAnon") < training + 1
            read, write = os.pipe()
            if (child := os.fork()) == 0:
                os._exit(len(os.read(read, 1)))
            first.step()
            assert memory("Private_Dirty", f"/proc/{child}/smaps_rollup") < 6  # the model has 4
            os.write(write, b"x")
        second = pccl.torch.Participant(pccl.torch.DiLoCo, model, master=master, sync_every=1)
        del first, state
        second.load_state_dict(torch.load(arguments[0]))
        with second:
            second.step()
            assert second.status.outer_steps == 2 and memory("RssAnon") < training + 2
        """
    finish(peer(source, master, tmp_path / "state.pt"))
    assert os.path.getsize(tmp_path / "state.pt") > 12 * PARAMETERS


def test_founder_receives_in_place(master):
    source = """
        model = model_of(arguments[0])
        diloco = pccl.torch.DiLoCo(model, communicator=pccl.Communicator(master), sync_every=1, min_peers=2,
                                   outer_optimizer="sgd")
        before = memory("VmHWM")
        with diloco:
            print(memory("VmHWM") - before, model[0][0].item())
            diloco.step()
        """
    results = [finish(process)[0].split() for process in [peer(source, master, value) for value in (1, 2)]]
    assert results[0][1] == results[1][1] and all(float(growth) < 2.5 for growth, _ in results)  # a copy has 4
