"""Runs a command on a machine that it cannot leave: new network, mount and host-name namespaces. Needs root.

By default, the machine has a default route and a name server. Both lead to an interface that this program reads, and the
exit status is 1 if a packet arrives there. With --bare, it has loopback only, no name server, and a host name without an address.
"""

import argparse
import collections
import ctypes
import fcntl
import ipaddress
import os
import pathlib
import select
import socket
import struct
import subprocess
import sys
import tempfile
import time

NEW_NAMESPACES = 0x40000000 | 0x00020000 | 0x04000000  # CLONE_NEWNET, CLONE_NEWNS, CLONE_NEWUTS
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
TCP, UDP = 6, 17
HOST, USER = "isolated", 1000
# From the ranges that RFC 5737 and RFC 3849 reserve for examples.
ADDRESSES, NAME_SERVER = ("198.51.100.2/24", "2001:db8:100::2/64"), "198.51.100.53"
REPLACEMENTS = tempfile.TemporaryDirectory(prefix="pccl-isolate-")


def permitted():
    """Whether this process can make the namespaces and the interface."""
    probe = ["unshare", "--net", "--mount", "--uts", "ip", "tuntap", "add", "mode", "tun"]
    try:
        return subprocess.run(probe, capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


def shell(*commands):
    for command in commands:
        subprocess.run(command.split(), check=True)


def replace_file(path, text):
    """Gives a file other contents in this mount namespace. They stay on disk, or else tests could not mount over them."""
    if os.path.exists(path):
        file = pathlib.Path(REPLACEMENTS.name, os.path.basename(path))
        file.write_text(text)
        file.chmod(0o644)
        subprocess.run(["mount", "--bind", file, path], check=True)


def enter(bare):
    """Moves this process into the namespaces. Returns the descriptor of the way out, or None if there is none."""
    if ctypes.CDLL(None, use_errno=True).unshare(NEW_NAMESPACES) != 0:
        sys.exit(f"cannot make namespaces: {os.strerror(ctypes.get_errno())}. Run this as root")
    shell("mount --make-rprivate /", "ip link set lo up")
    socket.sethostname(HOST)
    replace_file("/etc/hosts", "127.0.0.1 localhost\n" + ("" if bare else f"127.0.1.1 {HOST}\n"))
    replace_file("/etc/resolv.conf", "" if bare else f"nameserver {NAME_SERVER}\noptions timeout:1 attempts:1\n")
    replace_file("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")  # no daemon outside resolves for us
    if bare:
        return None
    way_out = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
    fcntl.ioctl(way_out, TUNSETIFF, struct.pack("16sH22x", b"out0", IFF_TUN | IFF_NO_PI))
    shell("ip link set out0 up", f"ip address add {ADDRESSES[0]} dev out0", "ip route add default dev out0")
    if pathlib.Path("/proc/sys/net/ipv6/conf/out0").exists():
        pathlib.Path("/proc/sys/net/ipv6/conf/out0/disable_ipv6").write_text("0")
        shell(f"ip address add {ADDRESSES[1]} dev out0 nodad", "ip -6 route add default dev out0")
    return way_out


def question_of(query):
    """The name that a DNS query asks for."""
    labels, at = [], 12
    while at < len(query) and query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode(errors="replace"))
        at += 1 + query[at]
    return ".".join(labels)


def describe(packet):
    """Where an IP packet goes. None for the kernel's own search for routers and listeners."""
    if packet[0] >> 4 == 4:
        protocol, to, payload = packet[9], ipaddress.ip_address(packet[16:20]), packet[4 * (packet[0] & 15) :]
    else:
        protocol, to, payload = packet[6], ipaddress.ip_address(packet[24:40]), packet[40:]
    if protocol not in (TCP, UDP):
        return None if to.is_multicast else f"protocol {protocol} to {to}"
    port = int.from_bytes(payload[2:4], "big")
    if protocol == UDP and port == 53:
        return f"DNS query for {question_of(payload[8:])}"
    return f"{'TCP' if protocol == TCP else 'UDP'} to {to} port {port}"


def watch(way_out, process):
    """Counts the packets by destination until the process has ended, and reports the first of each at once."""
    seen = collections.Counter()
    while True:
        ended = process.poll() is not None
        if select.select([way_out], [], [], 0 if ended else 0.2)[0]:
            if what := describe(os.read(way_out, 65536)):
                if what not in seen:
                    print(f"isolate: {time.strftime('%T')} a packet tries to leave: {what}", flush=True)
                seen[what] += 1
        elif ended:
            return seen


def as_ordinary_user():
    """The beginning of a command that has no privileges and can write only to its own folders. Root's files appear as its own."""
    for folder in (os.getcwd(), pathlib.Path.home(), tempfile.gettempdir()):
        subprocess.run(["mount", "--rbind", folder, folder], check=True)
    shell("mount -o remount,bind,ro /")
    os.chdir(os.getcwd())
    return ["unshare", "--user", f"--map-user={USER}", f"--map-group={USER}", "--"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bare", action="store_true", help="loopback only")
    parser.add_argument("--ordinary-user", action="store_true", help="run the command without the privileges of root")
    parser.add_argument("--if-permitted", action="store_true", help="without the privileges, run the command on this machine")
    parser.add_argument("command", nargs="+")
    arguments = parser.parse_args()
    if arguments.if_permitted and not permitted():
        print("isolate: namespaces are not permitted here, so packets are not counted", flush=True)
        REPLACEMENTS.cleanup()
        os.execvp(arguments.command[0], arguments.command)
    way_out = enter(arguments.bare)
    command = (as_ordinary_user() if arguments.ordinary_user else []) + arguments.command
    try:
        with subprocess.Popen(command) as process:
            seen = watch(way_out, process) if way_out is not None else collections.Counter()
    except KeyboardInterrupt:
        return 130
    for what, count in seen.most_common():
        print(f"isolate: {count} x {what}")
    if way_out is not None:
        print(f"isolate: {seen.total()} packets tried to leave the machine")
    return 1 if seen or process.returncode < 0 else process.returncode


if __name__ == "__main__":
    sys.exit(main())
