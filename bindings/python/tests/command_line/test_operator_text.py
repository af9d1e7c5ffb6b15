"""Secrets, variables and texts as operators pass them, by mistake or not."""

import json
import os
import re
import subprocess
import sys

import numpy as np
import pccl
import pytest
import test_run
from world import Child, program, until, world

master = test_run.master
PROGRAMS = ["pccl-master", "pccl-run", "pccl-relay", "pccl-status", "pccl-ctl", "pccl-doctor", "pccl-perf", "pccl-trace"]
JOINS = "import pccl; c = pccl.Communicator(); c.connect(1); c.close()"


def run(*command, cwd=None, **variables):
    environment = {**os.environ, **variables}
    words = [os.fsencode(word) for word in command]
    done = subprocess.run(words, env=environment, cwd=cwd, capture_output=True, timeout=60, check=False, stdin=subprocess.DEVNULL)
    return done.returncode, (done.stdout + done.stderr).decode()


def private(path, content):
    path.write_bytes(content)
    path.chmod(0o600)
    return str(path)


@pytest.mark.parametrize("name", PROGRAMS)
def test_no_option_prints_a_join_string(master, tmp_path, name):
    options = set(re.findall(r"--[a-z][a-z-]+", run(program(name), "--help")[1])) - {"--master"}
    assert options
    for option in [*options, "--no-such-option"]:
        _, text = run(program(name), f"{option}={master.join_string}", "--no-such-option", cwd=tmp_path)
        assert master.join_string[-22:] not in text, option


def test_join_string_is_no_name_of_a_journal(master, tmp_path):
    status, text = run(program("pccl-master"), "--journal", master.join_string, cwd=tmp_path)
    assert status == 64 and "--journal: the value is a secret" in text and not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "name",
    ["MASTER_FILE", "ADVERTISE_ADDRESS", "IO_THREADS", "LOCAL_LINKS", "FIXED_ORDER", "INSECURE", "LOG_LEVEL", "LOG_FORMAT",
     "RECORDS"],
)
def test_wrong_variable_is_named_without_its_secret(master, name):
    variables = {"PCCL_MASTER": "" if name == "MASTER_FILE" else master.join_string, f"PCCL_{name}": master.join_string}
    _, text = run(sys.executable, "-c", JOINS, **variables)
    assert master.join_string[-22:] not in text and "K1.***" in text


def test_secrets_of_ha_stay_out_of_errors(tmp_path):
    for address, key in (
        ("etcd://me:hunter2@127.0.0.1:1", "key"),
        ("me:hunter2@host", "key"),
        ("etcd://127.0.0.1:1/r", "hunter2" * 9),
    ):
        status, text = run(program("pccl-master"), "--ha", address, "--ha-key", key, "--journal", "run", cwd=tmp_path)
        assert status == 64 and "--ha" in text and "hunter2" not in text


FORMS = [
    "'{}'",
    '"{}"',
    "  PCCL_MASTER={}\n",
    "export PCCL_MASTER='{}';",
    "\ufeff{}\r\n",
    "\u201c{}\u201d",
    '$env:PCCL_MASTER = "{}"',
]


@pytest.mark.parametrize("form", FORMS)
def test_join_string_as_people_paste_and_save_it(master, tmp_path, form):
    text = form.format(master.join_string)
    assert run(program("pccl-status"), PCCL_MASTER=text)[0] == 0
    with pccl.Communicator(text) as communicator:
        communicator.connect(1)
    saved = "# run 7\r\npccl-master: listening on 0.0.0.0:48148\r\n" + text.lstrip("\ufeff")
    for content in (text.encode(), saved.encode("utf-8-sig"), text.lstrip("\ufeff\u201c").rstrip("\u201d").encode("utf-16")):
        assert run(program("pccl-status"), PCCL_MASTER_FILE=private(tmp_path / "join", content))[0] == 0, content


def test_variables_have_the_usual_spellings():
    code = "import pccl; m = pccl.MasterNode('127.0.0.1:0', daemon=True); m.run()\n"
    code += "pccl.Communicator(f'127.0.0.1:{m.port}').connect(1)"
    spelled = {"INSECURE": "True", "LOG_FORMAT": "JSON", "LOG_LEVEL": "warning ", "LOCAL_LINKS": "TCP", "FIXED_ORDER": "yes"}
    status, text = run(sys.executable, "-c", code, **{f"PCCL_{name}": value for name, value in spelled.items()})
    assert status == 0 and any("plain TCP" in json.loads(line)["text"] for line in text.splitlines())


def test_each_line_of_a_json_log_is_json(master, tmp_path):
    script = tmp_path / os.fsdecode(b'caf\xe9 "\xc2\x9b" \xe2\x82\xac')
    script.write_text("#!/bin/sh\nexit 1\n")
    script.chmod(0o755)
    _, text = run(program("pccl-run"), "--failures", "1", script, PCCL_MASTER=master.join_string, PCCL_LOG_FORMAT="json")
    assert json.loads(text)["text"].startswith('pccl-run: caf\\xe9 "??" \u20ac exited')
    _, text = run(program("pccl-master"), "--listen", "127.0.0.1:0", "--journal", "/proc/no/run", PCCL_LOG_FORMAT="json")
    assert json.loads(text)["level"] == "error"


def test_numbers_that_are_not_finite_can_be_published(master):
    with pccl.Communicator(master.join_string) as communicator:
        communicator.connect()
        communicator.publish(loss=float("nan"), rate=float("inf"), step=3)
        shown = until(lambda: next((member["published"] for member in master.status()["members"]), None))
        assert shown == {"loss": None, "rate": None, "step": 3}
        assert run(program("pccl-status"), PCCL_MASTER=master.join_string)[0] == 0


def test_status_has_exact_tags_and_whole_outer_steps(master):
    with world(master.join_string, 2) as members:
        for member, step in zip(members, (642, 643), strict=True):
            member.publish(**{"outer step": step, "loss": step})
        first = members[0].all_reduce_async(np.ones(4), np.ones(4), op=pccl.ReduceOp.SUM, tag=2**63 + 16)
        operation = until(lambda: master.status()["operations"])[0]
        assert (operation["tag_text"], operation["purpose"]) == ("9223372036854775824", "average of the updates")
        until(lambda: [sample["published"] for sample in master.samples()][-1:] == [{"outer step": 643, "loss": 642.5}])
        members[1].all_reduce(np.ones(4), np.ones(4), op=pccl.ReduceOp.SUM, tag=2**63 + 16)
        first.wait()


def test_numbers_ignore_the_locale(tmp_path):
    assert run("localedef", "-i", "de_DE", "-f", "ISO-8859-1", tmp_path / "de_DE")[0] == 0
    code = "import locale, pccl; locale.setlocale(locale.LC_ALL, ''); assert locale.str(0.5) == '0,5'\n"
    code += "m = pccl.MasterNode('127.0.0.1:0', daemon=True); m.run(); print(m.metrics())"
    _, text = run(sys.executable, "-c", code, LOCPATH=str(tmp_path), LC_ALL="de_DE")
    assert 'le="0.001"' in text and not re.search(r"\d,\d", text)


@pytest.mark.parametrize("offset", ["-10m", "-2y", "+30y"])
def test_peer_with_a_wrong_clock_joins(master, offset):
    variables = {
        "PCCL_MASTER": master.join_string,
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "ASAN_OPTIONS": "verify_asan_link_order=0",
    }
    with pccl.Communicator(master.join_string) as first:
        first.connect()
        second = Child(["faketime", "-f", offset, sys.executable, "-c", JOINS], env=os.environ | variables)
        until(first.are_peers_pending)
        first.update_topology()
        assert second.process.wait(60) == 0, second.text()
