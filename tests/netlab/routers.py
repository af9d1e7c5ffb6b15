"""Routers with real NAT (nftables) in a lab. Each host of the lab is public, or is the router of a private network.

with RoutedLab(3, delay="25ms") as lab:
    office = lab.network(1)
    first, second = lab.host(office), lab.host(office)
    behind_two = lab.host(lab.network(lab.host(lab.network(2, random_ports=True))))
"""

import dataclasses
import os
import subprocess

import lab as netlab

RULES = """
table ip router {{
    chain out {{ type nat hook postrouting priority 100; oifname != "inside" masquerade {ports}; }}
    chain own {{ type filter hook input priority 0; iifname != "inside" {unasked}; }}
    chain through {{
        type filter hook forward priority 0; policy drop;
        ct state established,related accept
        iifname "inside" ct state new accept
    }}
}}
"""


@dataclasses.dataclass
class Network:
    router: int
    prefix: str
    hosts: int = 0


class RoutedLab(netlab.Lab):
    """Private hosts get the numbers after those of the lab's own. `outside[host]` is the host of the lab that sends for it."""

    def open(self):
        super().open()
        self.outside = list(range(self.hosts))
        self.networks = 0

    def shell(self, host, line):
        return self.run(host, ["sh", "-ec", line])

    def network(self, router, prefix=None, **kind):
        """Makes a host the router of a new network. See `set_kind`."""
        self.networks += 1
        prefix = prefix or f"192.168.{self.networks}"
        self.shell(router, f"ip link add inside type bridge; ip address add {prefix}.1/24 dev inside; ip link set inside up")
        self.sysctl(router, "net.ipv4.ip_forward", "1")
        self.set_kind(router, **kind)
        self.sysctl(router, "net.netfilter.nf_conntrack_tcp_loose", "0")  # a forgotten connection stays forgotten
        return Network(router, prefix)

    def set_kind(self, router, random_ports=False, resets=False):
        """`random_ports`: each connection gets another outer port. `resets`: an unexpected packet is answered, not dropped."""
        unasked = "meta l4proto tcp reject with tcp reset" if resets else "drop"
        rules = RULES.format(ports="fully-random" if random_ports else "", unasked=unasked)
        self.run(router, ["nft", "flush ruleset" + rules])

    def host(self, network):
        """Adds a host to the network, and returns its number."""
        with subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as new:
            new.stdout.readline()
            self.spaces.append(os.open(f"/proc/{new.pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC))
            network.hosts += 1
            port = f"port{network.hosts}"
            self.shell(network.router, f"ip link add {port} type veth peer name lan0 netns {new.pid}")
        self.shell(network.router, f"ip link set {port} master inside up")
        self.addresses.append(f"{network.prefix}.{network.hosts + 1}")
        self.outside.append(self.outside[network.router])
        number = len(self.addresses) - 1
        self.shell(number, f"ip link set lo up; ip address add {self.addresses[number]}/24 dev lan0; ip link set lan0 up")
        self.shell(number, f"ip route add default via {network.prefix}.1")
        return number

    def behind(self, router, **kind):
        """A host that is alone behind this router."""
        return self.host(self.network(router, **kind))

    def restart(self, router):
        """The router forgets all connections."""
        self.shell(router, "conntrack --flush 2>/dev/null")

    def close(self):
        for child in self.children:
            child.kill()
        super().close()
