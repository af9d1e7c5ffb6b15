"""A master inside this process."""

from __future__ import annotations

import json
import os
import time
from types import TracebackType
from typing import Any, cast

from . import _pccl, _serving
from ._arguments import OfThisProcess, flag, integer, number, optional_path, optional_text, parse_enum, seconds, text
from ._enums import RunAction, StatusPart
from ._errors import PCCLError

_POLL = 0.02


def read_status(address: str | None = None, *, token_file: str | os.PathLike[str] | None = None) -> dict[str, Any]:
    """The run of a master elsewhere, as `MasterNode.status` describes it, without joining it.

    `address` and `token_file` are those of `Communicator`. Raises PCCLError: MASTER_CONNECTION_FAILED if no master answers."""
    text = _pccl.read_status(optional_text(address, "address"), optional_path(token_file, "token_file"), StatusPart.RUN, 0)
    return cast(dict[str, Any], json.loads(text))


def command_run(action: RunAction | str, value: int = 0, address: str | None = None, *, token_file: str | os.PathLike[str] | None = None) -> None:
    """Changes the run of a master elsewhere, as `MasterNode.command` does, without joining it.

    `address` is a join string with the role admin: `pccl-master token new --role admin` prints one. Raises PCCLError: MASTER_CONNECTION_FAILED
    if no master answers or the string has another role."""
    chosen = parse_enum(RunAction, action, "action")
    _pccl.command_run(optional_text(address, "address"), optional_path(token_file, "token_file"), chosen, integer(value, "value"))


def report_event(event: str, address: str | None = None, *, token_file: str | os.PathLike[str] | None = None) -> None:
    """Adds a line to the events of a run, which operators see in `pccl-events` and on the status page, without joining it.

    `address` and `token_file` are those of `Communicator`. `event` has 1 to 4096 bytes. Raises PCCLError: MASTER_CONNECTION_FAILED if no master
    answers, INVALID_USAGE if the run has been given 120 such lines within a minute."""
    _pccl.report_event(optional_text(address, "address"), optional_path(token_file, "token_file"), text(event, "event"))


class _Default(str):
    """An address that the caller has not passed. A caller's own 0.0.0.0 stays IPv4 only."""


class MasterNode(OfThisProcess):
    """The master of a run. It keeps the membership; tensors never pass through it.

    A master that was started serves until `interrupt`, `close` or the end of a `with` block. Dropping the last reference does not end it and
    does not block. A program that ends without an interrupt stays and serves until SIGINT or SIGTERM, then exits with its own status. It
    does not stay after an uncaught exception, after `os._exit`, or in an interactive session.

    Args:
        listen_address: "ip:port", "[ipv6%interface]:port", "host:port", or ":port" for IPv4 and IPv6, which the default also
            accepts. Port 0 takes any free port (see `port`).
        journal: A file from which another process continues the run if this one ends. None: the run ends with its master.
        heartbeat_timeout: Seconds after which a silent peer is removed. None: 10.
        misuse_grace: Seconds after which callers fail that can never meet. None: 10.
        recovery_window: Seconds for which a restarted master waits for its members. None: 10.
        straggler_after: Seconds after which a straggler is named in the log. None: 10.
        remove_stragglers_after: Seconds after which a straggler is removed. None: never.
        max_connections: Open connections, including those that are not authenticated yet. None: 8192.
        advertise_address: "host" or "host:port" in the join string. None: the address of the interface with the default route.
        insecure: Plain TCP: everybody who reaches the port can join. Peers need the same setting. PCCL_INSECURE=1 has the same effect.
        certificate_file: Your own PKI instead of join strings: a PEM file with the master's certificate, with the next two.
        key_file: PEM file with its private key.
        client_authority_file: PEM file with the authority that signs the certificates of peers.
        certificate_lifetime: Seconds for which a peer's certificate for data links is valid; peers renew it in time. None: 3600.
        http: Where a browser shows the run, for example "127.0.0.1:48180"; see `url`. None: nowhere. docs/operate/status.md describes the page.
        daemon: The master never keeps the process alive, and ends when its last reference is dropped.
        relay: The master also forwards the encrypted data of peers that find no direct path to each other.
        relay_mbit_per_s: Limit of all forwarded data together. 0: none.
        refuse_slow_newcomers: Refuse a newcomer that cannot catch up, or whose state transfer holds the members for `straggler_after`.
    """

    def __init__(
        self,
        listen_address: str = _Default("0.0.0.0:48148"),
        *,
        journal: str | os.PathLike[str] | None = None,
        heartbeat_timeout: float | None = None,
        misuse_grace: float | None = None,
        recovery_window: float | None = None,
        straggler_after: float | None = None,
        remove_stragglers_after: float | None = None,
        max_connections: int | None = None,
        advertise_address: str | None = None,
        insecure: bool = False,
        certificate_file: str | os.PathLike[str] | None = None,
        key_file: str | os.PathLike[str] | None = None,
        client_authority_file: str | os.PathLike[str] | None = None,
        certificate_lifetime: float | None = None,
        http: str | None = None,
        daemon: bool = False,
        relay: bool = False,
        relay_mbit_per_s: int = 0,
        refuse_slow_newcomers: bool = False,
    ) -> None:
        self.listen_address = text(listen_address, "listen_address")
        self.daemon = flag(daemon, "daemon")
        try:
            self._master = _pccl.Master(
                ":48148" if isinstance(listen_address, _Default) else listen_address,
                optional_path(journal, "journal"), seconds(heartbeat_timeout, "heartbeat_timeout"),
                seconds(misuse_grace, "misuse_grace"), seconds(recovery_window, "recovery_window"), seconds(straggler_after, "straggler_after"),
                seconds(remove_stragglers_after, "remove_stragglers_after"),
                None if max_connections is None else integer(max_connections, "max_connections", 0, (1 << 32) - 1),
                optional_text(advertise_address, "advertise_address"), flag(insecure, "insecure"), optional_path(certificate_file, "certificate_file"),
                optional_path(key_file, "key_file"), optional_path(client_authority_file, "client_authority_file"),
                seconds(certificate_lifetime, "certificate_lifetime"), relay=flag(relay, "relay"),
                relay_mbit_per_s=integer(relay_mbit_per_s, "relay_mbit_per_s", 0, (1 << 32) - 1),
                refuse_slow_newcomers=flag(refuse_slow_newcomers, "refuse_slow_newcomers"),
            )
        except PCCLError as error:
            if not _serving.holds_port_of(listen_address):
                raise
            remedy = "A master of this process serves on this port. Close it, or make it with daemon=True, so that it ends with its last reference"
            raise PCCLError(error.result, error.func_name, f"{error.message}. {remedy}") from None
        self._url = ""
        if http is not None:
            try:
                self._url = self._master.serve_status(text(http, "http"))
            except BaseException:
                self._master.close()
                raise

    def run(self) -> None:
        """Starts serving and returns. Raises PCCLError: INVALID_USAGE if it has been started before."""
        self._master.run()
        if not self.daemon:
            _serving.keep(self._master, self.listen_address)

    def interrupt(self) -> None:
        """Asks the master to end, and returns. Peers see their connection close. Raises PCCLError: INVALID_USAGE if it was never started."""
        self._master.interrupt()
        _serving.release(self._master)

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the master has ended, by `interrupt` from another thread or a signal handler. Returns False if `timeout` seconds pass first."""
        allowed = None if timeout is None else number(timeout, "timeout")  # negative: a deadline that has passed
        limit = None if allowed is None else time.monotonic() + allowed
        while not self._master.ended:
            if limit is not None and time.monotonic() >= limit:
                return False
            time.sleep(_POLL)
        return True

    @property
    def port(self) -> int:
        """The port that it listens on."""
        return self._master.port

    @property
    def url(self) -> str:
        """The address of the status page; "" without `http`."""
        return self._url

    @property
    def join_string(self) -> str:
        """The secret with which peers join: `pccl.Communicator(join_string)`, or PCCL_MASTER in their environment. "" if `insecure`.
        Peers of the same user on this machine do not need it."""
        return self._master.join_string

    def status(self) -> dict[str, Any]:
        """The run at this moment: "summary", "health", "members", "problems" and more. docs/reference/metrics.md lists them."""
        return cast(dict[str, Any], json.loads(self._master.status(StatusPart.RUN, 0)))

    def events(self, after: int = 0) -> list[dict[str, Any]]:
        """Joins, losses, restarts and stalls, oldest first, with a "number" above `after`."""
        return cast(list[dict[str, Any]], json.loads(self._master.status(StatusPart.EVENTS, integer(after, "after")))["events"])

    def samples(self) -> list[dict[str, Any]]:
        """The world size, rates and published values every 5 s, for the last 6 hours."""
        return cast(list[dict[str, Any]], json.loads(self._master.status(StatusPart.SAMPLES, 0))["samples"])

    def metrics(self) -> str:
        """Metrics in the text format of Prometheus."""
        return self._master.status(StatusPart.METRICS, 0)

    def command(self, action: RunAction | str, value: int = 0) -> None:
        """Changes the run: `master.command("drain", 3)` asks peer 3 to leave. `RunAction` lists the actions and their values.

        Raises PCCLError: INVALID_ARGUMENT if there is no such peer."""
        self._master.command(parse_enum(RunAction, action, "action"), integer(value, "value"))

    def reload_certificates(self) -> None:
        """Reads the files of your own PKI again. New connections use them; an error is logged, and the old ones stay in use."""
        self._master.reload_certificates()

    def close(self) -> None:
        """Ends the master, waits until it has ended, and frees its port."""
        _serving.release(self._master)
        self._url = ""
        self._master.close()

    def __enter__(self) -> MasterNode:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"MasterNode({self.listen_address!r}{', ended' if self._master.ended else ''})"
