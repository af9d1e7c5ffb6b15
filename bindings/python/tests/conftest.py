"""Fixtures that the tests share."""

import os

import pytest

import pccl

# No test asks a name server, not even PyTorch for the names of its clients, and Gloo needs no address of the host's name.
os.environ.update(RES_OPTIONS="attempts:0", GLOO_SOCKET_IFNAME="lo", no_proxy="*", HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1")


@pytest.fixture
def master():
    """The address of a master in this process."""
    with pccl.MasterNode("127.0.0.1:0", heartbeat_timeout=3) as node:
        node.run()
        yield f"127.0.0.1:{node.port}"
