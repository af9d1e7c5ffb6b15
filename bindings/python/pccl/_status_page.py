"""The status page of a master inside a Python program."""

from __future__ import annotations

import http.server
import ipaddress
import json
import pathlib
import socket
import socketserver
import threading
import urllib.parse

from . import _pccl
from ._arguments import parse_enum
from ._enums import RunAction, StatusPart
from ._errors import PCCLError

_PAGE = pathlib.Path(__file__).with_name("status.html")
_POLICY = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; frame-ancestors 'none'"
_PARTS = {
    "/api/v1/status": (StatusPart.RUN, "application/json"),
    "/api/v1/events": (StatusPart.EVENTS, "application/json"),
    "/api/v1/samples": (StatusPart.SAMPLES, "application/json"),
    "/metrics": (StatusPart.METRICS, "text/plain; version=0.0.4; charset=utf-8"),
    "/healthz": (StatusPart.RUN, "application/json"),
}
_MOST_BODY = 8192
_LIMIT = 32
"""Most clients at a time; others wait in the system's queue."""


class StatusPage(http.server.ThreadingHTTPServer):
    """Serves in threads of its own, on this machine only, until `close`."""

    daemon_threads = True

    def __init__(self, master: _pccl.Master, address: str) -> None:
        host, _, port = address.rpartition(":")
        host = host.strip("[]")
        if not port.isdigit() or host != "localhost" and not _is_loopback(host):
            raise ValueError(f"invalid argument: http is {address!r}. Pass an address of this machine, such as '127.0.0.1:48180'; port 0 takes any free port")
        self.master = master
        self._slots = threading.BoundedSemaphore(_LIMIT)
        if ":" in host:
            self.address_family = socket.AF_INET6
        super().__init__((host, int(port)), _Handler)
        self.url = f"http://{f'[{host}]' if ':' in host else host}:{self.server_address[1]}/"
        threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.1}, name="pccl-status", daemon=True).start()

    def server_bind(self) -> None:
        socketserver.TCPServer.server_bind(self)  # HTTPServer would ask the resolver for the name of the address

    def process_request(self, request, client_address) -> None:  # type: ignore[no-untyped-def]
        self._slots.acquire()
        super().process_request(request, client_address)

    def process_request_thread(self, request, client_address) -> None:  # type: ignore[no-untyped-def]
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._slots.release()

    def handle_error(self, request, client_address) -> None:  # type: ignore[no-untyped-def]
        """A client that goes away is no error of the program."""

    def close(self) -> None:
        self.shutdown()
        self.server_close()


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class _Handler(http.server.BaseHTTPRequestHandler):
    server: StatusPage
    timeout = 2

    def _refuses_host(self) -> bool:
        """A web page of somebody else could have its name point here. The browser then sends that name."""
        host = urllib.parse.urlsplit("//" + self.headers.get("Host", "")).hostname or ""
        if host == "localhost" or _is_loopback(host):
            return False
        self._send(403, "text/plain", "This address does not give access to the status of the run.\n")
        return True

    def do_POST(self) -> None:
        """Changes the run. A browser sends JSON to another site only after that site agrees, which keeps out forms of other web pages."""
        if self._refuses_host():
            return
        if urllib.parse.urlsplit(self.path).path != "/api/v1/command":
            return self._send(405, "text/plain", "Use GET.\n")
        length = self.headers.get("Content-Length", "")
        try:
            if not self.headers.get("Content-Type", "").startswith("application/json") or not 0 < int(length) <= _MOST_BODY:
                raise ValueError("send JSON to /api/v1/command")
            body = json.loads(self.rfile.read(int(length)))
            action, value, token = parse_enum(RunAction, body["action"], "action"), int(body.get("value", 0)), str(body.get("token", ""))
            self.server.master.command(action, value, token)
        except PCCLError as error:
            self._send(403, "text/plain; charset=utf-8", error.message)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            self._send(400, "text/plain; charset=utf-8", f"{error}\n")
        else:
            self._send(200, "application/json", "{}")

    def do_GET(self) -> None:
        if self._refuses_host():
            return
        url = urllib.parse.urlsplit(self.path)
        if url.path == "/":
            return self._send(200, "text/html; charset=utf-8", _PAGE.read_text())
        if url.path not in _PARTS:  # the page polls if there is no stream
            return self._send(404, "text/plain", "There is nothing at this address.\n")
        part, kind = _PARTS[url.path]
        after = urllib.parse.parse_qs(url.query).get("after", ["0"])[0]
        try:
            text = self.server.master.status(part, int(after) if after.isdigit() and len(after) < 20 else 0)
        except PCCLError as error:
            return self._send(503, "text/plain; charset=utf-8", f"{error}\n")
        stalled = url.path == "/healthz" and '"health":"stalled"' in text
        self._send(503 if stalled else 200, kind, text)

    do_HEAD = do_GET

    def _send(self, code: int, kind: str, text: str) -> None:
        body = text.encode()
        self.send_response(code)
        for name, value in {"Content-Type": kind, "Content-Length": str(len(body)), "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff",
                            "Referrer-Policy": "no-referrer", "Content-Security-Policy": _POLICY}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """The program's standard error is not an access log."""
