"""The regimes in the order of their measurement. Each has a name that selects it."""

from dataclasses import dataclass
from typing import Callable

import call_counts
import connections
import loopback
import shared_links
import stages
import wide_area


@dataclass(frozen=True)
class Regime:
    name: str
    title: str
    words: str  # what the table shows
    measure: Callable  # receives a Context, returns (head of the table, rows)
    over_lab: bool = False


ALL = [
    Regime("latency", "Latency on one machine", "Median time of an all-reduce of 4 KiB.", loopback.latency),
    Regime("sizes", "Small and middle sizes on one machine",
           "Median times over loopback. `bare_ring` is a plain ring over TCP, without membership, checksums, agreement or "
           "fault tolerance. Gloo works in place, and the others write to another buffer. Factors compare bandwidth: above 1, PCCL is faster.",
           loopback.sizes),
    Regime("large", "Large sizes on one machine", "These are the same measurements from 64 MiB up.", loopback.large),
    Regime("equal-work", "The sizes of training", "Four ranks over plain TCP. All work in place, or all keep their input.", stages.equal_work),
    Regime("tls", "The sizes of training with TLS", "Four ranks keep their input.", stages.with_tls),
    Regime("openssl", "TLS with two releases of OpenSSL", "Four ranks work in place. Gloo does not encrypt.", stages.by_openssl),
    Regime("stages", "The cost of the guarantees", "The bare ring gets PCCL's stages, one after another.", stages.account),
    Regime("same-host", "One machine, without the restriction to TCP",
           "Median times. Each library chooses its transport between processes of one host.", loopback.same_host),
    Regime("cpu", "Processor time on one machine",
           "User and system time of all ranks together, in seconds for each GB of a rank's buffer, in the same runs.", loopback.cpu),
    Regime("concurrent", "Concurrent operations", "Sixteen operations in flight are compared with one operation that is as large as all of them.", loopback.concurrent),
    Regime("halves", "Reduce-scatter and all-gather",
           "64 MiB of float32. The table has each operation alone, both in sequence as in a sharded outer step, and the all-reduce, which moves "
           "as many bytes.",
           loopback.halves),
    Regime("collectives", "The other collectives on one machine",
           "Median times. PCCL's default between processes of one host is shared memory; the others, and PCCL in the next column, use TCP. The "
           "size is that of a whole buffer; where each rank has a part, that is a fraction of it. Above 1, PCCL is faster.", loopback.collectives),
    Regime("agreement", "The cost of the agreement", "Median times of four ranks over plain TCP.", loopback.agreement),
    Regime("counts", "The work of a small call", "Counts for one call of four ranks over plain TCP.", call_counts.measure),
    Regime("quantized", "Quantization on one machine", "256 MiB of float32, unquantized and with 8 bits on the wire.", loopback.quantized),
    Regime("encryption", "TLS on one machine", "Median times over loopback, with and without TLS.", loopback.encryption),
    Regime("memory", "Memory", "The peak memory of the rank that used most, without its send and receive buffers and without the memory that its "
           "program had before it called the library.", loopback.memory),
    Regime("cloud", "A limit for each connection", "A card has 800 Mbit/s, and a connection 100. The figures are shares of iperf3's rate "
           "with 16 connections.", connections.in_a_cloud),
    Regime("lanes", "Connections on a long path", "Gbit/s by the number of lanes, over 100 ms and 1 Gbit/s.", connections.by_lanes, True),
    Regime("ring-order", "The order of the ring", "Six hosts have links of 50 to 400 Mbit/s, drawn at random.", connections.ring_order, True),
    Regime("wan", "Bandwidth over a wide area", "`tests/netlab/netlab` connects the hosts, and the connections are warmed up. The bus bandwidth "
           "is the rate of each link.", wide_area.wan, True),
    Regime("wan-collectives", "Other collectives over a wide area", "Four hosts with TLS, each with 1 Gbit/s in and out. The limit is the "
           "time of the busiest host's bytes at iperf3's rate.", wide_area.wan_collectives, True),
    Regime("shared-links", "From all to all over access links", "Hosts with TLS are 50 ms apart, and each has one link for all its paths. The "
           "figures are shares of the limit.", shared_links.measure, True),
    Regime("wan-fast", "Bandwidth over a fast, long path", "The hosts are connected and warmed up in the same way.", wide_area.wan_fast, True),
    Regime("wan-latency", "Latency over a wide area", "Median time of an all-reduce of 4 KiB on the same hosts.", wide_area.wan_latency, True),
    Regime("sites", "Several peers at each of two sites", "Two sites are 40 ms apart, and the peers of each share one uplink. A site has two "
           "hosts with two peers each, and 10 Gbit/s between them.", wide_area.sites, True),
    Regime("two-hosts", "Several peers at each of two hosts", "As the two sites, but the four peers of each share one host.", wide_area.two_hosts, True),
    Regime("slow-lane", "A slow connection", "Two hosts have a path of 50 ms and 1 Gbit/s with 16 connections. One connection is limited to a tenth of its "
           "equal share.", wide_area.slow_lane, True),
]


def named(names):
    """The regimes with these names, in the usual order. Raises ValueError for an unknown name."""
    if unknown := set(names) - {regime.name for regime in ALL}:
        raise ValueError(f"unknown regimes: {', '.join(sorted(unknown))}; choose from {', '.join(regime.name for regime in ALL)}")
    return [regime for regime in ALL if regime.name in names]
