"""The guards of pccl-master: its journal, its files on a volume, and its page."""

import contextlib
import gzip
import http.client
import pathlib
import re
import signal
import ssl
import subprocess

import pytest
from world import Master, program, until


def serving(folder, *options):
    return Master(program("pccl-master"), "--advertise", "127.0.0.1:1", "--http", "127.0.0.1:0", *options, cwd=folder)


def status_of(port, method="GET", path="/api/v1/status", body=None, **headers):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        with contextlib.suppress(ConnectionError):
            connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
            return connection.getresponse().status
    return None  # it has closed the connection before the end of the body


def test_new_journal_cannot_replace_that_of_a_live_master(tmp_path):
    with serving(tmp_path, "--journal", "run"):
        command = [program("pccl-master"), "--listen", "127.0.0.1:0", "--journal", "new:run"]
        second = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=20, check=False)
        assert second.returncode == 1 and "in use by another" in second.stderr and not list(tmp_path.glob("*.old-*"))


def test_run_continues_after_kubernetes_has_opened_the_volume_to_its_group(tmp_path):
    options = ("--journal", "run", "--http-token-file", "page")
    with serving(tmp_path, *options) as first:
        before = first.join
    subprocess.run("chmod -R ug+rw .; find . -type d -exec chmod g+xs {} +", shell=True, cwd=tmp_path, check=True)
    with serving(tmp_path, *options) as second:
        assert re.search(r"K1\.\S+", second.join)[0] in before
    assert [
        path.name for path in (tmp_path / "run", tmp_path / "run.keys", tmp_path / "page") if path.stat().st_mode & 0o77
    ] == []


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("localhost:80", 200),
        ("127.0.0.9", 200),
        ("[::1]:1", 200),
        ("127.other.example", 403),
        ("127.0.0.1.example", 403),
        ("", 403),
    ],
)
def test_page_on_loopback_answers_only_to_its_own_names(tmp_path, host, status):
    with serving(tmp_path) as master:
        assert status_of(master.http_port, Host=host) == status


def test_page_keeps_no_large_body(tmp_path):
    with serving(tmp_path) as master:
        process, port = master.process, master.http_port

        def peak_kib():
            return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1])

        def post(body, **headers):
            return status_of(port, "POST", "/api/v1/command", body, **{"Content_Type": "application/json", **headers})

        assert post(iter([b'{"action":', b'"admit"}'])) == 403, "it is understood, and lacks a token"
        assert post(b"{}", Content_Type="multipart/form-data; boundary=x") == 400
        before, large = peak_kib(), b"x" * 40_000_000
        assert post(iter([large])) in (413, None)
        assert post(iter([large]), Host="other.example") in (403, None)
        assert post(gzip.compress(large[:7_000_000]), Content_Encoding="gzip") in (413, 415, None)
        assert peak_kib() - before < 6000 and status_of(port) == 200


def test_page_shows_the_new_certificate_after_sighup(tmp_path):
    def renew(kind):
        make = f"openssl req -x509 -newkey {kind} -nodes -keyout key.pem -out cert.pem -subj /CN=localhost"
        subprocess.run(make.split(), cwd=tmp_path, check=True, capture_output=True)
        return (tmp_path / "cert.pem").read_text()

    first = renew("rsa:2048")
    with serving(tmp_path, "--cert", "cert.pem", "--key", "key.pem", "--client-ca", "cert.pem") as master:
        process, port = master.process, master.http_port
        assert ssl.get_server_certificate(("127.0.0.1", port)) == first
        second = renew("ed25519")
        process.send_signal(signal.SIGHUP)
        until(lambda: ssl.get_server_certificate(("127.0.0.1", port)) == second)
        (tmp_path / "key.pem").write_text("damaged")
        process.send_signal(signal.SIGHUP)
        assert ssl.get_server_certificate(("127.0.0.1", port)) == second
