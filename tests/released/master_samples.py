"""Samples of a master's files that add_release.py does not record. A release has those whose content was new in it.

files/run.journal and files/etcd/ are from a leader that was killed. files/lineage has the lineage of its two trainers.
files/waits/KIND.json is a status with that kind of wait.
"""

import base64
import contextlib
import http.client
import json
import os
import shutil
import sqlite3
import sys

from journals import comes_true
from release import HERE, LIMIT_S, Child, MasterDidNotStart, free_port, response_to, run, scratch

sys.path.append(str(HERE.parent / "tools"))
from stored_formats_test import mock_master  # noqa: E402


def private_copy(file, folder):
    os.chmod(copy := shutil.copy(file, folder), 0o600)
    return copy


def text_at(master, path):
    with response_to(master, path) as response:
        return response.read().decode()


def heirs_in(journal):
    with contextlib.closing(sqlite3.connect(f"file:{journal}?immutable=1", uri=True)) as database:
        return database.execute("SELECT value FROM facts WHERE name = 'heirs'").fetchall()


def heir_breaks(build, files, what, journal, *options):
    """A master that gives up on the members must wait for their lineage, and keep them as heirs."""
    awaited = f"peer 1, peer 2; run id {(files / 'lineage').read_text().strip()}"
    try:
        with build.master(journal, "--recovery-window", "100ms", *options) as master:
            comes_true(lambda: json.loads(text_at(master, "/api/v1/status")).get("world_size") == 0)
            if awaited not in (summary := json.loads(text_at(master, "/api/v1/status"))["summary"]):
                yield f"a master with {what} does not wait for {awaited}: {summary}"
    except MasterDidNotStart as error:
        yield f"a master does not start from {what}: {error}"
        return
    if heirs_in(journal) != heirs_in(files / "run.journal"):
        yield f"a master with {what} does not keep the heirs"


@contextlib.contextmanager
def etcd_with(keys, folder):
    """Yields the address of a run whose keys are the files in the folder `keys`."""
    address = f"127.0.0.1:{free_port()}"
    urls = ["--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}"]
    with Child(["etcd", "--data-dir", folder / "etcd", *urls, "--listen-peer-urls", "http://127.0.0.1:0"]) as etcd:
        etcd.find("serving .*client")
        for file in filter(os.path.isfile, keys.rglob("*")):
            pair = {"key": f"pccl/run/{file.relative_to(keys)}".encode(), "value": file.read_bytes()}
            with contextlib.closing(http.client.HTTPConnection(address, timeout=LIMIT_S)) as connection:
                connection.request("POST", "/v3/kv/put", json.dumps(pair, default=lambda raw: base64.b64encode(raw).decode()))
                assert connection.getresponse().status == 200
        yield f"etcd://{address}/run"


def wait_breaks(build, samples):
    with build.master() as master:
        comes_true(lambda: "pccl_problems" in text_at(master, "/metrics"))
        metrics = text_at(master, "/metrics")
    for sample in samples:
        if f'pccl_problems{{kind="{sample.stem}"}}' not in metrics:
            yield f"the metrics no longer have the wait {sample.stem}"
        with mock_master(sample.read_bytes()) as address:
            shown = run(build.program("pccl-status"), env=dict(os.environ, PCCL_MASTER=address, PCCL_INSECURE="1")).stdout
        if any(problem["evidence"] not in " ".join(shown.split()) for problem in json.loads(sample.read_text())["problems"]):
            yield f"pccl-status does not show the wait of waits/{sample.name}:\n{shown}"


def breaks(build, release):
    files = release / "files"
    if (files / "lineage").exists():
        with scratch() as folder:
            yield from heir_breaks(build, files, "run.journal", private_copy(files / "run.journal", folder))
            if shutil.which("etcd"):  # `make test-ha` installs it
                with etcd_with(files / "etcd", folder) as store:
                    options = "--ha", store, "--ha-key", private_copy(files / "etcd.key", folder)
                    yield from heir_breaks(build, files, "etcd/", folder / "restored.journal", *options)
    if samples := sorted(files.glob("waits/*.json")):
        yield from wait_breaks(build, samples)
