"""The status page as HTTP clients see it, including hostile ones. `Status` has the cases for both servers: that of pccl-master
(--master), and that of a MasterNode (--python)."""

import argparse
import http.client
import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import time
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
import processes  # noqa: E402

MASTER = PYTHON = None
IN_PYTHON = """
import pccl, signal
with pccl.MasterNode("127.0.0.1:0", http="127.0.0.1:0", daemon=True) as node:
    node.run()
    print("shown at", node.url, flush=True)
    signal.pause()
"""


class Master:
    def __init__(self, *arguments):
        if "--http" not in arguments:  # the master of another test can have the default port
            arguments = ("--http", "127.0.0.1:0", *arguments)
        self.child = processes.Child([PYTHON, "-c", IN_PYTHON]) if PYTHON else processes.Master(MASTER, *arguments)
        page = self.child.find(r"shown at https?://(.+):(\d+)/")
        self.process, self.host, self.port = self.child.process, page[1].strip("[]"), int(page[2])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.stop(10)

    def ask(self, path, method="GET", body=None, **headers):
        connection = http.client.HTTPConnection(self.host, self.port, timeout=10)
        connection.request(method, path, body, headers={name.replace("_", "-"): value for name, value in headers.items()})
        answer = connection.getresponse()
        body = answer.read().decode()
        connection.close()
        return answer, body


class Status(unittest.TestCase):
    def test_page_loads_nothing_from_elsewhere(self):
        with Master() as master:
            answer, body = master.ask("/")
            self.assertEqual(answer.status, 200)
            self.assertIn("default-src 'none'", answer.headers["Content-Security-Policy"])
            self.assertEqual(re.findall(r'(?:src|href)="(?!data:)[^"]+"', body), [])

    def test_every_address_answers(self):
        with Master() as master:
            self.assertEqual(json.loads(master.ask("/api/v1/status")[1])["summary"], "No peer has joined yet.")
            self.assertEqual(json.loads(master.ask("/api/v1/events?after=0")[1])["events"], [])
            self.assertGreaterEqual(len(json.loads(master.ask("/api/v1/samples")[1])["samples"]), 1)
            self.assertIn("pccl_members 0", master.ask("/metrics")[1])
            self.assertEqual(master.ask("/healthz")[0].status, 200)
            self.assertEqual(master.ask("/nothing")[0].status, 404)

    def test_page_of_another_host_cannot_read_it(self):
        with Master() as master:
            self.assertEqual(master.ask("/api/v1/status", Host="evil.example")[0].status, 403)
            self.assertEqual(master.ask("/api/v1/status", Host="localhost:1234")[0].status, 200)

    def test_only_get_is_answered(self):
        with Master() as master:
            self.assertEqual(master.ask("/api/v1/status", method="POST")[0].status, 405)

    def test_answers_are_not_cached_and_head_has_no_body(self):
        with Master() as master:
            answer, body = master.ask("/healthz", method="HEAD")
            self.assertEqual((answer.status, body), (200, ""))
            wanted = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"}
            self.assertEqual({name: answer.headers[name] for name in wanted}, wanted)

    def test_command_needs_json_and_a_token(self):
        with Master() as master:
            def status(body, kind="application/json", **headers):
                return master.ask("/api/v1/command", "POST", body, Content_Type=kind, **headers)[0].status

            drain = '{"action": "drain", "value": 3, "token": "wrong"}'
            self.assertEqual([status(drain), status(drain, Host="evil.example"), status(drain, "text/plain")], [403, 403, 400])
            for invalid in ("", "[]", "{", '{"action": "sing"}', '{"action": "drain", "value": -1}', '{"action": "drain", "value": []}'):
                self.assertEqual(status(invalid), 400, invalid)

    def test_slow_and_endless_clients_do_not_delay_the_master(self):
        with Master() as master:
            idle = []
            for _ in range(300):
                client = socket.socket()
                client.setblocking(False)
                client.connect_ex((master.host, master.port))
                idle.append(client)
            for client in idle[:100]:
                try:
                    client.send(b"GET / HTTP/1.1\r\nHost: localhost\r\nX: ")
                except OSError:
                    pass
            files = len(os.listdir(f"/proc/{master.process.pid}/fd"))
            self.assertLess(files, 120, "descriptors of the master are bounded")
            for client in idle:
                client.close()
            for _ in range(50):
                try:
                    self.assertEqual(master.ask("/healthz")[0].status, 200)
                    break
                except OSError:
                    time.sleep(0.2)
            else:
                self.fail("the page does not answer after the clients have gone")
            start = time.monotonic()
        if "PCCL_TEST_TIMED" in os.environ:
            self.assertLess(time.monotonic() - start, 5, "the master ends at once")

    def test_malformed_requests_are_survived(self):
        with Master() as master:
            for request in (b"\x00" * 5000, b"GET " + b"/" * 20000 + b" HTTP/1.1\r\n\r\n", b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 5000 + b"\r\n",
                            b"POST / HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nffffffff\r\n" + b"x" * 10000,
                            b"GET /api/v1/events?after=-99999999999999999999999 HTTP/1.1\r\nHost: localhost\r\n\r\n", b"\r\n\r\n"):
                with socket.create_connection((master.host, master.port), 5) as client:
                    try:  # the server can close the connection before it has read everything
                        client.sendall(request)
                        client.shutdown(socket.SHUT_WR)
                        client.recv(100)
                    except OSError:
                        pass
            self.assertEqual(master.ask("/healthz")[0].status, 200)


class Options(unittest.TestCase):
    """Only pccl-master has these."""

    def test_token_is_required_if_one_is_set(self):
        with tempfile.TemporaryDirectory() as folder:
            file = pathlib.Path(folder, "token")
            with Master("--http", "127.0.0.1:0", "--http-token-file", str(file)) as master:
                token = file.read_text().strip()
                self.assertEqual(os.stat(file).st_mode & 0o777, 0o600)
                self.assertEqual(master.ask("/api/v1/status")[0].status, 403)
                self.assertEqual(master.ask("/api/v1/status?token=" + token)[0].status, 200)
                self.assertEqual(master.ask("/metrics", Authorization="Bearer " + token)[0].status, 200)
                self.assertEqual(master.ask("/metrics", Authorization="Bearer " + token[:-1])[0].status, 403)

    def test_address_of_the_network_needs_token_and_certificate(self):
        done = subprocess.run([MASTER, "--listen", "127.0.0.1:0", "--no-journal", "--http", "0.0.0.0:0"], capture_output=True, text=True, timeout=20)
        self.assertEqual(done.returncode, 1)
        self.assertIn("--http-token-file", done.stderr)

    def test_log_can_be_json(self):
        master = processes.Master(MASTER, "--no-http", env={**os.environ, "PCCL_LOG_FORMAT": "json", "PCCL_INSECURE": "1"}, stderr=subprocess.PIPE)
        master.stop(20)
        lines = [line for line in master.process.communicate(timeout=20)[1].splitlines() if line.startswith("{")]
        self.assertTrue(lines, "a master without TLS logs a warning")
        for line in lines:
            self.assertEqual(set(json.loads(line)), {"time", "process", "level", "text"})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    server = parser.add_mutually_exclusive_group(required=True)
    server.add_argument("--master")
    server.add_argument("--python", help="an interpreter that has the package")
    options, rest = parser.parse_known_args()
    MASTER, PYTHON = options.master, options.python
    unittest.main(argv=["status_test.py", *rest], defaultTest="Status" if PYTHON else None)
