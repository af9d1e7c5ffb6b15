"""Outside tools understand PCCL's connections: openssl s_client talks to the master, and tshark decrypts TLS records."""

import argparse
import contextlib
import json
import os
import pathlib
import selectors
import socket
import struct
import subprocess
import sys
import tempfile
import threading

import pccl

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/dev"))
from processes import Child  # noqa: E402

CREDENTIALS, STATUS_REQUEST, STATUS_TEXT = 240, 21, 18
MARK = b"these bytes travel in a data link"
PEER = """
import sys, numpy, pccl
peer = pccl.Communicator(sys.argv[1], local_links="tcp", lanes=1, listen_address="127.0.0.1", listen_port_first=int(sys.argv[2]),
                         advertise_address="127.0.0.1:" + sys.argv[3], compression="off")
peer.connect()
while peer.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
    peer.update_topology()
values = numpy.frombuffer(sys.argv[4].encode() * 3000, numpy.uint8).copy()
peer.all_reduce(values, values, op="MAX")
"""


def frame(kind, body):
    return struct.pack("<IB", len(body) + 1, kind) + body


def text(value):
    return struct.pack("<I", len(value)) + value.encode()


def s_client(master, _):
    question = frame(CREDENTIALS, text(master.join_string.rpartition(".")[2]) + text("")) + frame(STATUS_REQUEST, bytes(9))
    command = ["openssl", "s_client", "-quiet", "-tls1_3", "-alpn", "pccl-control", "-connect", f"127.0.0.1:{master.port}"]
    answer = subprocess.run(command, input=question, capture_output=True, timeout=30, check=False)
    assert answer.returncode == 0, answer
    assert answer.stdout[4] == STATUS_TEXT, answer
    assert json.loads(answer.stdout[9:])["members"] == [], answer


def record(listener, port, packets):
    """Passes one connection on to the port, and notes its bytes in the form that text2pcap reads."""
    with contextlib.suppress(OSError), listener.accept()[0] as near, socket.create_connection(("127.0.0.1", port)) as far:
        selector = selectors.DefaultSelector()
        selector.register(near, selectors.EVENT_READ, (far, "I"))
        selector.register(far, selectors.EVENT_READ, (near, "O"))
        while True:
            for key, _ in selector.select():
                if not (data := key.fileobj.recv(30000)):
                    return
                packets.append(f"{key.data[1]}\n000000 {data.hex(' ')}\n")
                key.data[0].sendall(data)


def tshark(master, key_log):
    packets, peers = [], []
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = pathlib.Path(name)
        environment = {**os.environ, "LD_PRELOAD": key_log, "KEY_LOG": str(folder / "keys"), "PCCL_RECORDS": "tls"}
        for _ in range(2):  # either peer may dial
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            reserved = stack.enter_context(socket.socket())
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            port = reserved.getsockname()[1]
            threading.Thread(target=record, args=(listener, port, packets), daemon=True).start()
            arguments = [master.join_string, str(port), str(listener.getsockname()[1]), MARK.decode()]
            peers.append(Child([sys.executable, "-c", PEER, *arguments], env=environment, stdout=None, stderr=None).process)
            stack.callback(peers[-1].kill)
        assert [peer.wait(60) for peer in peers] == [0, 0]
        convert = ["text2pcap", "-q", "-D", "-T", "50000,443", "-", folder / "link.pcap"]
        subprocess.run(convert, input="".join(packets), text=True, check=True)
        assert MARK not in (folder / "link.pcap").read_bytes()
        follow = ["tshark", "-nqr", folder / "link.pcap", "-o", f"tls.keylog_file:{folder}/keys", "-z", "follow,tls,raw,0"]
        shown = subprocess.run(follow, capture_output=True, text=True, check=True).stdout
    assert b"CPF1".hex() in shown, shown[:2000]
    assert (MARK * 400).hex() in shown, shown[:2000]


def main():
    cases = {"s_client": s_client, "tshark": tshark}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=cases)
    parser.add_argument("key_log", help="the library that is made from key_log.cc")
    options = parser.parse_args()
    with pccl.MasterNode("127.0.0.1:0") as master:
        master.run()
        cases[options.case](master, options.key_log)


if __name__ == "__main__":
    main()
