#!/usr/bin/env python3
"""The backend "pccl" of torch.distributed on real networks. Usage: backend_test.py [CASE...]"""

import json
import pathlib
import subprocess
import sys
import tempfile
import time

from cases import expect, run_cases
from processes import until
from routers import RoutedLab
from switched import SwitchedLab

RANK = """
import datetime, pathlib, sys, torch, torch.distributed as dist, pccl.torch
torch.set_num_threads(1)
dist.init_process_group("pccl", timeout=datetime.timedelta(seconds=60))
rank, size = dist.get_rank(), dist.get_world_size()
others = dist.new_group(list(range(1, size)))
print("formed", flush=True)
base, steps = torch.arange(size * 100_000.0), 0
while True:
    mine = base + rank + steps
    dist.all_reduce(total := mine.clone())
    assert torch.equal(total, size * (base + steps) + sum(range(size)))
    dist.broadcast(copy := mine.clone(), steps % size)
    assert torch.equal(copy, base + steps % size + steps)
    dist.all_to_all_single(parts := torch.empty_like(mine), mine)
    assert torch.equal(parts.view(size, -1), base.view(size, -1)[rank] + torch.arange(size)[:, None] + steps)
    for work in [dist.isend(mine, (rank + 1) % size), dist.irecv(copy, (rank - 1) % size)]:
        work.wait()
    assert torch.equal(copy, base + (rank - 1) % size + steps)
    if rank:
        dist.all_reduce(ones := torch.ones(3), group=others)
        assert ones[0] == size - 1
    steps += 1
    if rank == 0:
        with open(sys.argv[2], "a") as progress:
            progress.write(".")
    dist.all_reduce(ends := torch.tensor([int(pathlib.Path(sys.argv[1]).exists())]))
    if ends:
        break
dist.destroy_process_group()
"""
SURVIVOR = """
import sys, time, torch, torch.distributed as dist, pccl.torch
dist.init_process_group("pccl", store=dist.FileStore(sys.argv[1], -1), rank=int(sys.argv[2]), world_size=3)
dist.barrier()
print("formed", flush=True)
try:
    while True:
        dist.barrier()
        time.sleep(0.1)
except RuntimeError:
    pccl.torch.reconfigure()
dist.all_reduce(ones := torch.ones(1))
print(ones.item())
"""
DDP = """
import hashlib, json, torch, torch.distributed as dist, pccl.torch
dist.init_process_group("pccl")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(256, 256))
optimizer = torch.optim.SGD(model.parameters(), 1.0)
for step in range(300):
    optimizer.zero_grad()
    (loss := model(torch.randn(32, 256)).square().mean()).backward()
    optimizer.step()
    if step == 20:
        print("formed", flush=True)
print(json.dumps([loss.item() < 1e-2, hashlib.sha256(model.module.weight.detach().numpy()).hexdigest()]))
dist.destroy_process_group()
"""


def outputs(ranks):
    texts = [rank.communicate(timeout=150)[0] for rank in ranks]
    expect(all(rank.returncode == 0 for rank in ranks), f"the ranks ended with {[rank.returncode for rank in ranks]}")
    return texts


def job(lab, hosts, meanwhile=lambda await_step: None, **variables):
    """`meanwhile` gets a function that returns when the job has begun and completed another step."""
    with tempfile.TemporaryDirectory() as folder:
        end = pathlib.Path(folder, "end")
        progress = pathlib.Path(folder, "progress")
        progress.touch()

        def await_step():
            before = progress.stat().st_size
            until(lambda: progress.stat().st_size >= before + 2, 100, "the job makes a step")

        variables |= {"MASTER_ADDR": lab.addresses[hosts[0]].strip("[]"), "MASTER_PORT": "29500", "WORLD_SIZE": str(len(hosts))}
        ranks = [
            lab.start(host, [sys.executable, "-c", RANK, end, progress], {**variables, "RANK": str(rank)}, stdout=subprocess.PIPE)
            for rank, host in enumerate(hosts)
        ]
        expect(all(rank.stdout.readline() == b"formed\n" for rank in ranks), "the groups were not formed")
        meanwhile(await_step)
        end.touch()
        outputs(ranks)


def filter_input(lab, host, *rules, policy="accept"):
    chain = f"chain in {{ type filter hook input priority 0; policy {policy}; iifname lo accept; {'; '.join(rules)}; }}"
    lab.run(host, ["nft", f"table inet test {{ {chain}; }}"])


def routers_and_firewall():
    """Ranks 1 and 2 have no direct path, so their subgroup needs the relay at the master's port."""
    with RoutedLab(3, delay="2ms") as lab:
        filter_input(lab, 0, "ct state established accept", "tcp dport { 29500, 48149-49172 } accept", policy="drop")
        job(lab, [0, lab.behind(1, random_ports=True), lab.behind(2, random_ports=True)])


def resets():
    """A firewall resets the data connections, and then those to the master too."""

    def reset(await_step):
        for ports in ("48149-48200", "48149-49172", "48149-48200"):
            await_step()
            rules = (f"tcp {end} {ports} tcp flags & rst == 0 reject with tcp reset" for end in ("sport", "dport"))
            filter_input(lab, 1, *rules)
            time.sleep(1.5)
            lab.run(1, ["nft", "delete table inet test"])

    with SwitchedLab(3, ["fd00:77::{}/64"]) as lab:
        job(lab, range(3), reset)


def interfaces():
    def sent(lab):
        shown = [json.loads(lab.run(1, ["ip", "-s", "-j", "link", "show", name]))[0] for name in ("lan0", "lan1")]
        return [one["stats64"]["tx"]["bytes"] for one in shown]

    for variable, value, is_reached in (
        ("PCCL_INTERFACE", "ib0,lan1", True),
        ("NCCL_SOCKET_IFNAME", "=lan1", True),
        ("GLOO_SOCKET_IFNAME", "lan1", False),
    ):
        with SwitchedLab(2, ["10.77.0.{}/24", "10.78.0.{}/24"]) as lab:
            if not is_reached:
                filter_input(lab, 0, "iifname lan1 drop")
            job(lab, range(2), **{variable: value})
            first, second = sent(lab)
            expect(second > 10 * first if is_reached else first > 10 * second, f"{variable}: {first} and {second} bytes")


def lost_host_of_the_master():
    """The store is a file, which outlasts rank 0's machine."""
    with SwitchedLab(3, ["10.77.0.{}/24"]) as lab, tempfile.TemporaryDirectory() as folder:
        for host in range(3):
            lab.run(host, "ip route add default dev lan0".split())  # the join string has the address of that route
        command = [sys.executable, "-c", SURVIVOR, f"{folder}/store"]
        ranks = [lab.start(host, [*command, str(host)], {"PCCL_TORCH_SILENCE": "5"}, stdout=subprocess.PIPE) for host in range(3)]
        expect(all(rank.stdout.readline() == b"formed\n" for rank in ranks), "the group was not formed")
        lab.run(0, "ip link set lan0 down".split())
        ranks[0].kill()
        expect(outputs(ranks[1:]) == [b"2.0\n"] * 2, "the survivors have not continued")


def outage():
    """torchrun on three hosts behind routers. Only the first router forwards ports."""
    with RoutedLab(3, delay="10ms") as lab, tempfile.NamedTemporaryFile("w", suffix=".py") as script:
        print(DDP, file=script, flush=True)
        hosts = [lab.behind(router) for router in range(3)]
        forward = f"ip daddr {lab.addresses[0]} tcp dport {{ 29500, 49172 }} dnat to {lab.addresses[hosts[0]]}"
        lab.run(0, ["nft", f"table ip router {{ chain forwarded {{ type nat hook prerouting priority -100; {forward}; }}; }}"])
        lab.run(0, ["nft", "insert rule ip router through ct status dnat accept"])
        ranks = []
        for rank, host in enumerate(hosts):
            command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=3", f"--node-rank={rank}"]
            command += [f"--master-addr={lab.addresses[0] if rank else 'localhost'}", script.name]
            ranks.append(lab.start(host, command, {"OMP_NUM_THREADS": "1"}, stdout=subprocess.PIPE, bufsize=0))
        expect(all(rank.stdout.readline() == b"formed\n" for rank in ranks), "the training did not begin")
        for verb, time_s in (("block", 30), ("unblock", 0)):
            for pair in ("0 2", "2 0", "1 2", "2 1"):
                lab.command(f"{verb} {pair}")
            time.sleep(time_s)
        expect(all(rank.poll() is None for rank in ranks), "the training had ended before the outage")
        results = [json.loads(text) for text in outputs(ranks)]
        expect(results[0][0] and results.count(results[0]) == 3, f"the models differ, or have not learned: {results}")


if __name__ == "__main__":
    all_cases = {case.__name__: case for case in (routers_and_firewall, resets, interfaces, lost_host_of_the_master, outage)}
    run_cases(all_cases, sys.argv[1:], lambda _, case: case())
