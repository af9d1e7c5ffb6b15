"""Limits a host's card, and each of its connections to a part of that, as clouds do. Needs the programs tc and nft."""

import subprocess

CLASSES = 1024


def limit(start, device, card_mbit, connection_mbit):
    """`start(words, **popen)` starts a program on the host. A hash of the ports chooses the class of a connection."""
    classes = [f"1:{0x1000 + number:x}" for number in range(CLASSES)]
    add = f"class add dev {device} parent"
    shaper = [
        f"qdisc add dev {device} root handle 1: htb default 1000",
        f"{add} 1: classid 1:1 htb rate {card_mbit}mbit burst 256k cburst 256k quantum 65536",
        *(f"{add} 1:1 classid {name} htb rate 8kbit ceil {connection_mbit}mbit cburst 128k quantum 65536" for name in classes),
    ]
    choices = ", ".join(f"{number} : {name}" for number, name in enumerate(classes))
    rules = [
        "add table ip cloud",
        "add chain ip cloud out { type filter hook postrouting priority 0; }",
        f"add rule ip cloud out meta priority set jhash ip daddr . tcp sport . tcp dport mod {CLASSES} map {{ {choices} }}",
    ]
    for words, lines in ((["tc", "-batch", "-"], shaper), (["nft", "-f", "-"], rules)):
        program = start(words, stdin=subprocess.PIPE, text=True)
        program.communicate("\n".join(lines) + "\n")
        if program.returncode != 0:
            raise OSError(f"{words[0]} could not limit the connections of {device}")
