"""pccl-run passes the deadline of a notice on, and reports each time that it cannot see notices."""

from __future__ import annotations

import email.utils
import http.server
import json
import os
import pathlib
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

import pccl
import pytest
import test_run
from test_run import start, texts
from world import until

master = test_run.master
PRINT_FILE = ["sh", "-c", 'until cat "$PCCL_LEAVE_FILE" 2>/dev/null; do sleep 0.02; done']


class Service(http.server.ThreadingHTTPServer):
    """`answer` gives the status and the text for a path. Requests for a token get no answer, as with AWS's hop limit."""

    answer: Callable[[str], tuple[int, str]]

    @property
    def variables(self) -> dict[str, str]:
        return {"METADATA_URL": f"http://127.0.0.1:{self.server_port}"}


class Handler(http.server.BaseHTTPRequestHandler):
    server: Service

    def do_PUT(self) -> None:
        self.close_connection = True

    def do_GET(self) -> None:
        status, text = self.server.answer(self.path)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())


@pytest.fixture
def service() -> Iterator[Service]:
    with Service(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


def time_in(text: str, word: str = "by") -> float:
    """Of a leave file."""
    return int((words := text.split())[words.index(word) + 1]) / 1000


def notice(path: str, ends_at: float) -> tuple[int, str]:
    if "spot" in path:
        return 200, json.dumps({"action": "stop", "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ends_at))})
    event = {"EventType": "Preempt", "Resources": ["own"], "NotBefore": email.utils.formatdate(ends_at, usegmt=True)}
    return 200, json.dumps({"Events": [event]}) if "events" in path else "own" if "name" in path else "TRUE"


@pytest.mark.parametrize(
    ("source", "ends_in_s", "leaves_in_s"),
    [("gcp", 0, 20), ("true", 0, 20), ("aws", 900, 110), ("aws", 45, 35), ("azure", 900, 20), ("azure", 15, 10)],
)
def test_deadline_of_a_notice(master: pccl.MasterNode, service: Service, source: str, ends_in_s: int, leaves_in_s: int) -> None:
    begin = time.time()
    service.answer = lambda path: notice(path, begin + ends_in_s)
    out, _ = start(master, "--notice", source, *PRINT_FILE, env=service.variables).communicate(timeout=30)
    assert begin - 1 <= time_in(out) - leaves_in_s <= time.time()


def test_planned_end_on_azure_has_its_named_time(master, service):
    begin = time.time()
    service.answer = lambda path: (200, notice(path, begin + 300)[1].replace("Preempt", "Terminate"))
    out, _ = start(master, "--notice", "azure", "--grace", "10m", *PRINT_FILE, env=service.variables).communicate(timeout=30)
    assert begin - 1 <= time_in(out) - 290 <= time.time()
    assert time_in(out, "end") - time_in(out) == pytest.approx(10, abs=0.5)


def test_notice_after_sigterm_brings_the_deadline_forward(master: pccl.MasterNode, tmp_path: pathlib.Path) -> None:
    waits = ("sh", "-c", "echo $PCCL_LEAVE_FILE; read line")
    process = start(master, "--notice", f"test -e {tmp_path}/notice", *waits, stdin=subprocess.PIPE)
    file = pathlib.Path(process.stdout.readline().strip())

    def left_s() -> float:
        return time_in(file.read_text()) - time.time()

    begin = time.time()
    process.send_signal(signal.SIGTERM)
    until(file.exists)
    assert begin - 1 <= time_in(file.read_text()) - 110 <= time.time()
    (tmp_path / "notice").touch()
    until(lambda: left_s() <= 20)
    process.communicate("\n", timeout=30)


def test_each_outage_and_cause_is_reported(master: pccl.MasterNode, service: Service) -> None:
    statuses = iter([503, 503, 404, 503, 401, 401])
    service.answer = lambda _: (next(statuses, 200), "{}")
    process = start(master, "--notice", "aws", "--notice-every", "10ms", *PRINT_FILE, env=service.variables)
    process.communicate(timeout=30)
    first, second, third = (text for text in texts(master) if "--notice" in text)
    assert "503" in first and "503" in second and "hop-limit 2" in third


def test_script_for_aws_asks_without_a_token(service: Service) -> None:
    service.answer = lambda path: notice(path, 0)
    script = pathlib.Path(__file__).resolve().parents[4] / "tools/notices/aws"
    assert subprocess.run([script], env=os.environ | service.variables, check=False).returncode == 0
