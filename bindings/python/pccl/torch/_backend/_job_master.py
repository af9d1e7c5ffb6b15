"""Chooses the master of a new process group, and the address at which each rank reaches it.

The first rank of a group publishes an offer: a join string, and whether that master runs on the machine of PyTorch's store."""

from __future__ import annotations

import contextlib
import os
import re
import socket
from typing import Any, NamedTuple

from ... import _pccl
from ..._enums import StatusPart
from ..._errors import PCCLError
from ..._group_masters import host_master, own_masters

_MOST_PEERS = 4096
"""The largest number of peers that one master serves. Each rank counts as one peer in each of its process groups."""
_JOIN_STRING = re.compile(r"(pccl://|)(.*):(\d+)(/.*|)")


class Offer(NamedTuple):
    """The master that rank 0 proposes for a new process group, and whether it runs on the machine of PyTorch's store."""

    join_string: str
    is_beside_store: bool


_offers: dict[str, Offer] = {}
"""The offers of masters that this process has accepted, keyed by the join string with which it reaches each master."""


def named_master() -> str:
    return os.environ.get("PCCL_TORCH_MASTER", "").strip()


def _store_address(store: Any) -> tuple[str, int] | None:
    while hasattr(store, "underlying_store"):
        store = store.underlying_store
    return (store.host, store.port) if hasattr(store, "port") else None


def _at(join_string: str, host: str) -> str:
    """Returns the join string with its host replaced by `host`, or unchanged if `host` is ""."""
    host = f"[{host}]" if ":" in host and not host.startswith("[") else host
    return _JOIN_STRING.sub(lambda old: f"{old[1]}{host or old[2]}:{old[3]}{old[4]}", join_string, count=1)


def _address_towards(host: str) -> str:
    """Returns the local address from which this machine reaches `host`. Returns "" if there is none, or if it is loopback."""
    with contextlib.suppress(socket.gaierror):
        for family, kind, _, _, target in socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM):
            with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                # Connecting a UDP socket sends nothing. The system only chooses the interface.
                probe.connect(target)
                address: str = probe.getsockname()[0]
                return "" if address.startswith("127.") or address == "::1" else address
    return ""


def _offer_of_own(join_string: str, store: Any) -> Offer:
    if (address := _store_address(store)) is None:
        return Offer(join_string, False)
    join_string = _at(join_string, _address_towards(address[0]))
    # Look for the store's port on localhost, because the store's own address can be that of a cloud's router, which no local
    # interface has.
    try:
        socket.create_connection(("localhost", address[1]), timeout=1).close()
    except OSError:
        return Offer(join_string, False)
    return Offer(join_string, True)


def offer(store: Any, world_size: int, in_use: list[str]) -> Offer:
    """Returns the job's master for a new process group, and starts one if this process knows none with enough capacity.

    `in_use` has the join string of the master of each group that still has one."""
    known = [_offers[one] for one in in_use if one in _offers]
    for one in [*known, *(_offer_of_own(own, store) for own in own_masters() if not known)]:
        if (known.count(one) + 1) * world_size <= _MOST_PEERS:
            return one
    return _offer_of_own(host_master(), store)


def _answers(join_string: str) -> bool:
    try:
        _pccl.read_status(join_string, None, StatusPart.EVENTS, 1 << 62)
    except PCCLError:
        return False
    return True


def that_answer(in_use: list[str]) -> list[str]:
    alive = set(filter(_answers, set(in_use)))
    return [one for one in in_use if one in alive]


def reach(offered: Offer, store: Any) -> str:
    """Returns the join string with which this process reaches the offered master, after trying the possible addresses.

    They must be tried, because a tunnel or a proxy that leads to PyTorch's store need not lead to the master."""
    if known := [join_string for join_string, one in _offers.items() if one == offered]:
        return known[-1]
    ways = [offered.join_string]
    if address := _store_address(store):
        ways.insert(0 if offered.is_beside_store else 1, _at(offered.join_string, address[0]))
    if any(_at(own, "localhost") == _at(offered.join_string, "localhost") for own in own_masters()):
        # The master's own process also tries localhost, because the firewall of a cloud can reject a host's own public address.
        ways.append(_at(offered.join_string, "localhost"))
    ways = list(dict.fromkeys(ways))
    chosen = next(filter(_answers, ways), None) if len(ways) > 1 else ways[0]
    if chosen:
        _offers[chosen] = offered
    return chosen or ways[0]
