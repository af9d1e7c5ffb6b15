"""The status page under clients that misbehave. The run must not notice them."""

import contextlib
import http.client
import random
import resource
import socket
import threading
import time

import numpy as np
import pytest
from world import Master, admit, program

import pccl

SEED = 7


@pytest.fixture
def run():
    """A master with its page, and two members that average all the time. Yields the page's port and a function that counts averages."""
    master = Master(program("pccl-master"), "--http", "127.0.0.1:0")
    members = [pccl.Communicator(master.join) for _ in range(2)]
    members[0].connect()
    admit(members[:1], members[1])
    averages, failures, end = [0], [], threading.Event()

    def average(member):
        values = np.ones(1000, np.float32)
        try:
            while not end.is_set():
                member.all_reduce(values, values, op=pccl.ReduceOp.AVG)
                averages[0] += member is members[0]
        except pccl.PCCLError as error:
            if not end.is_set():
                failures.append(error)

    threads = [threading.Thread(target=average, args=(member,)) for member in members]
    for thread in threads:
        thread.start()
    yield master.http_port, lambda: averages[0]
    end.set()
    time.sleep(0.1)
    for member in members:
        member.abort()
    for thread in threads:
        thread.join()
    for member in members:
        member.close()
    assert master.stop(10) == 0
    assert not failures


def is_served(port):
    """Whether the page answers, within the time that bad clients can hold its threads."""
    end = time.monotonic() + 30
    while time.monotonic() < end:
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
            connection.request("GET", "/healthz")
            if connection.getresponse().status == 200:
                return True
    return False


def continues(averages):
    before, end = averages(), time.monotonic() + 10
    while averages() < before + 20 and time.monotonic() < end:
        time.sleep(0.02)
    return averages() >= before + 20


def open_socket(port, data=b""):
    client = socket.socket()
    client.setblocking(False)
    client.connect_ex(("127.0.0.1", port))
    if data:
        with contextlib.suppress(OSError):
            client.send(data)
    return client


def test_thousand_streams_and_slow_clients_do_not_stop_the_run(run):
    port, averages = run
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 4096), hard))
    clients = []
    try:
        for _ in range(1000):
            clients.append(open_socket(port))
        time.sleep(0.3)
        for i, client in enumerate(clients):  # streams that nobody reads, and requests that never end
            with contextlib.suppress(OSError):
                client.send(b"GET /api/v1/stream HTTP/1.1\r\nHost: localhost\r\n\r\n" if i % 4 else b"GET / HTTP/1.1\r\nHost: lo")
        assert continues(averages)
    finally:
        for client in clients:
            client.close()
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert is_served(port)


def malformed(chance):
    """A request with a defect that real clients do not have."""
    lines = [b"GET /api/v1/status HTTP/1.1", b"Host: localhost"]
    kind = chance.randrange(8)
    if kind == 0:
        return bytes(chance.randrange(256) for _ in range(chance.randrange(1, 3000)))
    if kind == 1:
        lines[0] = b"GET /" + b"%ff../" * chance.randrange(1, 4000) + b" HTTP/1.1"
    if kind == 2:
        lines += [b"X-%d: " % i + b"y" * 50 for i in range(chance.randrange(1, 2000))]
    if kind == 3:
        lines = [b"POST /api/v1/command HTTP/1.1", b"Host: localhost", b"Content-Type: application/json", b"Content-Length: %d" % chance.choice((-1, 5, 1 << 40))]
    if kind == 4:
        lines[0] = chance.choice((b"PUT", b"BREW", b"", b"GET\x00")) + b" / HTTP/9.9"
    if kind == 5:
        lines += [b"Transfer-Encoding: chunked", b"", b"ffffffffffffffff", b"x"]
    if kind == 6:
        lines = [b"POST /api/v1/command HTTP/1.1", b"Host: localhost", b"Content-Type: application/json", b"Content-Length: 2000", b"", b"[" * 2000]
    text = bytearray(b"\r\n".join(lines) + b"\r\n\r\n")
    for _ in range(chance.randrange(3)):
        text[chance.randrange(len(text))] = chance.randrange(256)
    return bytes(text[: chance.randrange(1, len(text) + 1)] if chance.random() < 0.2 else text)


def test_malformed_requests_do_not_stop_the_page_or_the_run(run):
    port, averages = run
    chance = random.Random(SEED)
    for _ in range(600):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=10) as client:
            client.settimeout(0.02)  # the answer is not needed
            client.sendall(malformed(chance))
            client.recv(1000)
    assert continues(averages)
    assert is_served(port)
