"""`checkpoint_dir` on moto's S3. test_directory_faults.py starts this program in a network that has only a loopback."""

import errno
import logging
import socket
import sys
from unittest import mock

import fsspec.asyn
import pytest
import safetensors.torch
import torch
from moto.s3.exceptions import PreconditionFailed
from moto.s3.responses import S3Response
from moto.server import ThreadedMotoServer
from pccl.torch._checkpoint import _save_schedule, _store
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

    with mock.patch.object(_save_schedule, "PACE", _save_schedule.Pace(longest_s=0.0)):
        alone(URL, None, step, total=7)
    assert failures == [False] * 4 + [True, False, False], failures
    assert [name.split("-")[1] for name in fs.glob(f"{URL}/step-*")][-5:] == [f"{step:09d}" for step in (2, 3, 5, 6, 7)]


def post_as_s3(response, *arguments, post=S3Response._key_response_post):
    """S3 checks If-Match when it completes an upload, and moto 5.2 checks only If-None-Match."""
    if (tag := response.headers.get("If-Match")) and tag != response.backend.get_object("bucket", "runs/a/race").etag:
        raise PreconditionFailed("If-Match")
    return post(response, *arguments)


@mock.patch.object(S3Response, "_key_response_post", post_as_s3)
def slower_writer_loses(fs):
    """The other writer comes after this one's last look, so only the bucket can refuse the upload."""
    store = _store.open_store(URL)
    for faster, size in ((b"2", 2), (b"3", 2), (b"4", 6 << 20)):

        def call(method, faster=faster, call=store._fs.call_s3, **named):
            if method in ("put_object", "complete_multipart_upload"):
                fs.pipe(f"{URL}/race", faster)
            return call(method, **named)

        with mock.patch.object(store._fs, "call_s3", call):
            assert not store.write("race", lambda size=size: [bytes(size)], size, "", iter([True, False]).__next__)
        assert fs.cat(f"{URL}/race") == faster


def other_stores_serve(fs):
    """One refuses conditions, and one needs equal parts. Many small tensors take few requests."""
    parts, reads, call = {}, [], type(fs)._call_s3

    async def strict(self, method, *arguments, **named):
        if named.keys() & {"IfMatch", "IfNoneMatch"}:
            raise OSError(errno.ENOSYS, "NotImplemented")
        if method == "upload_part":
            parts.setdefault(named["UploadId"], {})[named["PartNumber"]] = len(named["Body"])
        reads.append(method == "get_object" and "-of-" in named["Key"])
        return await call(self, method, *arguments, **named)

    def make():
        (model := with_table()).register_buffer("more", torch.rand(1_500_000))
        return model

    with mock.patch.multiple(type(fs), _call_s3=strict, call_s3=fsspec.asyn.sync_wrapper(strict)):
        alone(f"{URL}3", 6, make=make)
        reads.clear()
        assert alone(f"{URL}3", 6, make=make).first == 6 and 0 < sum(reads) < 10
    assert len(parts) == 2 and all(one[1] == one[2] > one[3] for one in parts.values()) and fs.exists(f"{URL}3/model.safetensors")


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
    other_stores_serve(fs)
    assert not fs.list_multipart_uploads("bucket")


if __name__ == "__main__":
    main()
