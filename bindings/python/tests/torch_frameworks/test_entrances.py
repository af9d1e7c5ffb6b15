"""Each fault, through each of the five ways into a run. The entrances whose names begin with `auto_` use AutoDiLoCo."""

import itertools
import os
import signal

import pccl
import pccl.torch
import pytest
import torch
from entrances import ENTRANCES, SAVED_AT, STEPS, rate_at
from frameworks import in_processes, processes
from world import await_newcomer, until

every_entrance = pytest.mark.parametrize("name", ENTRANCES)


@pytest.fixture
def master():
    with pccl.MasterNode("127.0.0.1:0") as node:
        node.run()
        yield f"127.0.0.1:{node.port}"


def expect_one_model(results, founder, names, lost_until=None):
    for result in results:
        assert result["parameters"] == results[0]["parameters"]
        assert result["parameters"][0] == founder["first base"]
        assert result["rates"] == pytest.approx({step: rate_at(step) for step in result["rates"]})
    if all(ENTRANCES[name].ends_with_one_buffer for name in names):
        assert all(result["buffers"] == results[0]["buffers"] for result in results)
    if "count" in results[0]:
        expect_steps_in_model(results, lost_until)


def expect_steps_in_model(results, lost_until=None):
    """An average counts the steps of its peers once, and a late peer's count again. A slow peer can skip every second step."""
    first, second = (result["evaluations"] for result in results)
    assert (common := first.keys() & second.keys()) and all(first[step] == second[step] for step in common)
    counts = [(step, count) for step, (count, _) in sorted((first | second).items())] + [(STEPS, results[0]["count"])]
    for (_, before), (step, after) in itertools.pairwise(counts):
        assert before < after or (before, step) == (after, lost_until), counts
    assert all(step / 2 <= count <= 3 * step for step, count in counts), counts


def call_newcomer(master, event):
    """AutoDiLoCo can admit it while this program waits."""
    members = len(pccl.read_status(master)["members"])
    event.set()
    await_newcomer(master, members)


def joins_late(number, names, master, folder, late, settings):
    assert number == 0 or late.wait(60)
    return ENTRANCES[names[number]](
        master, folder, number, lambda step: (number, step) == (0, 5) and call_newcomer(master, late), settings
    ).run()


STREAMING_WITH_QUORUM = {"method": pccl.torch.StreamingDiLoCo, "quorum": 1, "grace_s": 30.0}
MIXED = [("trainer", "lightning"), ("transformers", "trainer"), ("lightning", "participant"), ("auto_lightning", "auto_trainer")]


@pytest.mark.parametrize(
    ("names", "settings"),
    [((name, name), {}) for name in ENTRANCES]
    + [(names, {}) for names in MIXED]
    + [((name, name), STREAMING_WITH_QUORUM) for name in ("trainer", "participant", "transformers", "lightning")],
    ids=lambda value: "-".join(value),
)
@pytest.mark.entrance
def test_newcomer_continues_the_run(master, tmp_path, names, settings):
    results = in_processes(2, joins_late, names, master, tmp_path, processes().Event(), settings)
    assert 5 <= min(results[1]["rates"]) < 20
    expect_one_model(results, results[0], names)


def loses_source(number, name, master, folder, events):
    """The founder is killed when the library asks it for its tensors, after it has admitted the last peer."""

    def before(step):
        if number == 0 and step == 1:
            call_newcomer(master, events[1])
        if number == 0 and step == 13:
            pccl.torch._model._model.Mirror.update = lambda _: os.kill(os.getpid(), signal.SIGKILL)
            call_newcomer(master, events[2])
        if number == 0 and name.startswith("auto_") and len(pccl.read_status(master)["members"]) == 3:
            os.kill(os.getpid(), signal.SIGKILL)  # an admission during its pause does not ask the program

    assert number == 0 or events[number].wait(60)
    return ENTRANCES[name](master, folder, number, before).run()


def survives(number, *arguments):
    return loses_source(number + 1, *arguments)


@every_entrance
@pytest.mark.entrance
def test_next_member_replaces_a_lost_source(master, tmp_path, name):
    arguments = name, master, tmp_path, [processes().Event() for _ in range(3)]
    (founder := processes().Process(target=loses_source, args=(0, *arguments), daemon=True)).start()
    results = in_processes(2, survives, *arguments)
    founder.join(30)
    assert founder.exitcode == -signal.SIGKILL and min(results[1]["rates"]) >= 13
    expect_one_model(results, {"first base": ENTRANCES[name](master, tmp_path, 0).first_base}, [name])


def has_outage(number, name, master, folder, stopped):
    """The first peer is stopped until the master has removed it and the second one has connected. The third process wakes it."""

    def before(step):
        if number == 0 and step == 9 and not stopped.value:
            stopped.value = os.getpid()
            os.kill(os.getpid(), signal.SIGSTOP)

    if number == 1:
        until(lambda: stopped.value and not pccl.read_status(master)["members"])
    if number == 2:
        until(lambda: "members may return" in str(pccl.read_status(master)) and pccl.read_status(master)["members"])
        return os.kill(stopped.value, signal.SIGCONT)
    return ENTRANCES[name](master, folder, number, before).run()


@every_entrance
def test_fresh_peer_waits_for_the_end_of_an_outage(tmp_path, name):
    with pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=3) as node:
        node.run()
        results = in_processes(3, has_outage, name, f"127.0.0.1:{node.port}", tmp_path, processes().Value("i"))[:2]
    assert min(results[1]["rates"]) >= 8
    expect_one_model(results, results[0], [name], lost_until=10)  # a peer that is cut off loses its unsent steps


def begins_together(number, name, master, folder, resumes):
    return ENTRANCES[name](master, folder, number, settings={"min_peers": 2}).run(resumes)


@every_entrance
@pytest.mark.entrance
def test_run_ends_with_one_model_and_resumes_to_the_same(master, tmp_path, name):
    unbroken, resumed = (in_processes(2, begins_together, name, master, tmp_path, resumes) for resumes in (False, True))
    assert [min(result["rates"]) for result in resumed] == [SAVED_AT] * 2
    [founder] = [result for result in unbroken if result["first base"] == result["parameters"][0]]
    expect_one_model(unbroken, founder, [name])
    expect_one_model(resumed, founder, [name])
    if "count" in founder:  # two runs of AutoDiLoCo have different plans
        assert min(resumed[0]["evaluations"].values())[0] > founder["evaluations"][SAVED_AT - 2][0] + 1
        return
    assert [list(result["rates"]) for result in resumed] == [list(range(SAVED_AT, STEPS))] * 2
    assert resumed[0]["parameters"] == unbroken[0]["parameters"]


def evaluates_in_an_island(number, master, port, sharded):
    """Each step adds 1 at one island and 3 at the other. The first layer is frozen for three steps."""
    island, rank = divmod(number, 2)
    dist = torch.distributed
    dist.init_process_group(
        "gloo", store=dist.PrefixStore(str(island), dist.TCPStore("127.0.0.1", port)), rank=rank, world_size=2
    )
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(4, 4).requires_grad_(False), torch.nn.Linear(4, 1))
    first = [one.detach().clone() for one in model.parameters()]
    if sharded:
        dist.fsdp.fully_shard(model, mesh=dist.init_device_mesh("cpu", (2,)))
    parameters, evaluate = list(model.parameters()), torch.no_grad()(lambda: model(torch.ones(4)))
    settings = {"master": master, "outer_optimizer": "sgd", "outer_lr": 1.0, "sync_every": 2, "min_peers": 2}

    def train(until_step, saved):
        evaluate()
        peer = pccl.torch.Participant(model, total_steps=until_step, **settings)
        if saved:
            peer.load_state_dict(saved)
        with peer:
            while not peer.done:
                for one in parameters[0 if peer.steps >= 3 else 2 :]:
                    one.requires_grad_().detach().add_(1 + 2 * island)
                peer.step()
                evaluate()
            return peer.state_dict()

    train(9, train(5, None))
    seen = evaluate()
    whole = [one.full_tensor() if sharded else one for one in parameters]
    torch.testing.assert_close(whole, [one + moved for one, moved in zip(first, (12, 12, 18, 18), strict=True)])
    dist.barrier()
    return seen.item()


@pytest.mark.parametrize("sharded", [True, False])
def test_island_evaluates_thaws_and_resumes(master, sharded):
    store = torch.distributed.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    assert len(set(in_processes(4, evaluates_in_an_island, master, store.port, sharded))) == 1
