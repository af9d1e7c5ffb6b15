"""The master as a program: `python -m pccl.master --listen-address :48148`, or `pccl_master`.

It takes the options of `pccl-master` that concern one run, and ends in the same way: status 0 after SIGINT or SIGTERM, 1 if it cannot
serve, 64 for a mistake in the command line.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import tempfile
from collections.abc import Sequence
from typing import NoReturn

from . import MasterNode, PCCLError, __version__
from ._messages import say, without_secrets, word_variable

_EXIT_FAILURE, _EXIT_USAGE = 1, 64
_LEVELS = ("DEBUG", "INFO", "WARN", "ERROR", "FATAL", "OFF")
_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        self.exit(_EXIT_USAGE, f"{self.prog}: {without_secrets(message)}\n")


def _duration(text: str) -> float:
    parts = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|s|m)", text)
    if parts is None or float(parts[1]) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration above 0. Write 500ms, 10s or 2m")
    return float(parts[1]) * _UNITS[parts[2]]


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="pccl_master",
        description="Keeps the membership of one run of PCCL peers. Their data never passes through it.",
        epilog="When it serves it prints its address and the join string with which peers join the run (PCCL_MASTER=pccl://...). Peers of "
        "this user on this machine do not need the string. It ends on SIGINT (Ctrl-C) or SIGTERM.",
    )
    parser.add_argument(
        "--listen-address", "--listen", metavar="ADDRESS", default=":48148",
        help="HOST:PORT, [IPv6]:PORT, or :PORT for IPv4 and IPv6; port 0 takes any free port (default: %(default)s)",
    )
    parser.add_argument(
        "--journal", metavar="FILE", help="file from which a restarted master continues its run; new:FILE begins a new run (default: none)"
    )
    for name, meaning in (
        ("heartbeat-timeout", "remove a peer that is silent for longer (default: 10s)"),
        ("misuse-grace", "fail callers in calls that can never meet after this (default: 10s)"),
        ("recovery-window", "remove members that are not back this long after a restart (default: 10s)"),
        ("straggler-after", "name a peer in the log that keeps half of the others waiting for longer (default: 10s)"),
        ("remove-stragglers-after", "remove such a peer after this (default: never)"),
    ):
        parser.add_argument(f"--{name}", metavar="DURATION", type=_duration, help=meaning)
    parser.add_argument(
        "--refuse-slow-newcomers", action="store_true",
        help="refuse a newcomer that cannot catch up, or whose state transfer holds the members for --straggler-after",
    )
    parser.add_argument("--advertise", metavar="HOST", help="host or host:port in the join string (default: this machine's address)")
    parser.add_argument("--relay", action="store_true", help="also forward the encrypted data of peers that find no direct path to each other")
    parser.add_argument("--relay-rate", metavar="MBIT", type=int, default=0, help="forward at most this many Mbit/s (default: no limit)")
    parser.add_argument("--insecure", action="store_true", help="plain TCP without any protection; peers need PCCL_INSECURE=1")
    parser.add_argument("--cert", metavar="FILE", help="your own PKI: PEM file with the certificate of this master, with --key and --client-ca")
    parser.add_argument("--key", metavar="FILE", help="PEM file with the private key of --cert")
    parser.add_argument("--client-ca", metavar="FILE", help="PEM file with the authority that signs the certificates of peers")
    parser.add_argument(
        "--log-level", metavar="LEVEL", type=str.upper, choices=_LEVELS, default=os.environ.get("PCCL_LOG_LEVEL") or "INFO",
        help="least level that is logged: DEBUG, INFO, WARN, ERROR, FATAL or OFF (default: PCCL_LOG_LEVEL, else INFO)",
    )
    parser.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Serves until SIGINT or SIGTERM. Returns the exit status."""
    options = _parser().parse_args(arguments)
    os.environ["PCCL_LOG_LEVEL"] = options.log_level
    try:
        node = MasterNode(
            options.listen_address,
            journal=options.journal,
            heartbeat_timeout=options.heartbeat_timeout,
            misuse_grace=options.misuse_grace,
            recovery_window=options.recovery_window,
            straggler_after=options.straggler_after,
            remove_stragglers_after=options.remove_stragglers_after,
            refuse_slow_newcomers=options.refuse_slow_newcomers,
            advertise_address=options.advertise,
            insecure=options.insecure,
            relay=options.relay,
            relay_mbit_per_s=options.relay_rate,
            certificate_file=options.cert,
            key_file=options.key,
            client_authority_file=options.client_ca,
        )
        with node, tempfile.NamedTemporaryFile("w", prefix="pccl-join-") as token:
            node.run()
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: node.interrupt())
            if options.cert and hasattr(signal, "SIGHUP"):
                signal.signal(signal.SIGHUP, lambda *_: node.reload_certificates())
            host = options.listen_address.rpartition(":")[0] or "0.0.0.0"
            join = node.join_string
            how = f"(TLS); peers join with\n  PCCL_MASTER={join}" if join else "(plain TCP: everybody who reaches this port can join)"
            if join and not sys.stdout.isatty() and word_variable("PCCL_PRINT_JOIN_STRING") not in ("1", "true", "yes", "on"):
                # Output that is no terminal usually ends in a log that others can read. Only this user can read the file.
                print(join, file=token, flush=True)
                how = f"(TLS); peers join with\n  PCCL_MASTER_FILE={token.name}"
            print(f"pccl-master: listening on {host}:{node.port} {how}", flush=True)
            node.wait()
    except (PCCLError, ValueError) as error:
        say(f"pccl_master: {error}", "error")
        return _EXIT_FAILURE
    return 0


if __name__ == "__main__":
    sys.exit(main())
