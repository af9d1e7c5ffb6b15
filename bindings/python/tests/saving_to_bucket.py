"""`checkpoint_dir` on moto's S3. test_directory_faults.py starts this program in a network that has only a loopback."""

import logging
import socket
import sys
from unittest import mock

import fsspec  # noqa: F401, because the end of `patch.dict` would unload it
import pytest
import safetensors.torch
import torch
from moto.s3.exceptions import PreconditionFailed
from moto.s3.responses import S3Response
from moto.server import ThreadedMotoServer
from pccl.torch._directory import _saver, _store
from saving import Net, alone, listed

URL = "s3://bucket/runs/a"


def serve():
    (server := ThreadedMotoServer("127.0.0.1", 9000, verbose=False)).start()
    return server


def with_table():
    """Its files take several parts of an upload."""
    (model := Net()).register_buffer("table", torch.rand(1_400_000))
    return model


def outage_ends_no_training(server, fs):
    failures = []

    def step(program):
        program.await_save()
        failures.append(bool(program.peer.save_failure))
        if program.peer.steps == 3:
            server.stop()
            server._server.server_close()
            with pytest.raises(OSError, match="cannot be used"):
                alone(URL)
        elif program.peer.steps == 4:
            serve()

    with mock.patch.object(_saver, "interval_s", lambda *_: 0.0):
        alone(URL, None, step, total=7)
    assert failures == [False] * 4 + [True, False, False], failures
    assert [name.split("-")[1] for name in fs.glob(f"{URL}/step-*")] == [f"{step:09d}" for step in (5, 6, 7)]


def post_as_s3(response, *arguments, post=S3Response._key_response_post):
    """S3 checks If-Match when it completes an upload, and moto 5.2 checks only If-None-Match."""
    if (tag := response.headers.get("If-Match")) and tag != response.backend.get_object("bucket", "runs/a/race").etag:
        raise PreconditionFailed("If-Match")
    return post(response, *arguments)


@mock.patch.object(S3Response, "_key_response_post", post_as_s3)
def slower_writer_loses(fs):
    """The other writer comes after this one's last look, so only the bucket can refuse the upload."""
    store, commit = _store.open_store(URL), sys.modules["s3fs"].S3File.commit
    for faster in (b"2", b"3"):
        with mock.patch("s3fs.S3File.commit", lambda file, faster=faster: (fs.pipe(f"{URL}/race", faster), commit(file))):
            store.write("race", lambda: [b"1"], 1, "", iter([True, False]).__next__)
        assert fs.cat(f"{URL}/race") == faster


def main():
    assert [name for _, name in socket.if_nameindex()] == ["lo"] or len(open("/proc/net/route").readlines()) <= 1
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    with mock.patch.dict(sys.modules, s3fs=None), pytest.raises(ImportError, match="Install s3fs"):
        _store.open_store(URL)
    server, fs = serve(), _store.open_store(URL)._fs
    type(fs).retries = 1
    with pytest.raises(OSError, match="bucket does not exist"):
        alone(URL)
    fs.mkdir("bucket")
    outage_ends_no_training(server, fs)
    alone(f"{URL}2", 6, make=with_table)
    final = alone(f"{URL}2", make=with_table, seed=1).values()
    assert final == alone(None, make=with_table).values() == listed(safetensors.torch.load(fs.cat(f"{URL}2/model.safetensors")))
    slower_writer_loses(fs)
    assert not fs.list_multipart_uploads("bucket")


if __name__ == "__main__":
    main()
