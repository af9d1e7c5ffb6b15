"""Reads and writes files below a local path or an fsspec URL. A file appears completely or not at all.

Any call can hang, so callers make them in a `Job`."""

from __future__ import annotations

import contextlib
import copy
import errno
import functools
import os
import posixpath
import re
import secrets
import shutil
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from .._base._launcher import refusal
from .._base._locks import Attempt, Lock
from ._job import in_parallel, note_progress

PIECE_BYTES = 5 << 20
"""The size of the pieces in which files are read and written. It is the smallest part that S3 accepts in a multipart upload."""
_MOST_UPLOAD_PARTS = 9000
_LANES = 8
_LOCK_S = 30
_UNSYNCED_BYTES = 256 << 20
"""A file is flushed to the disk after this many bytes. With more, one fsync could take so long that the store seems to hang."""

Content = Callable[[], Iterable[bytes | memoryview]]
Condition = Callable[[], bool]


class Store:
    """A folder on any file system of fsspec.

    This base class has no lock, so another writer can replace a file between the check of a write's condition and its rename."""

    is_remote = True

    def __init__(self, connect: Callable[[], Any], fs: Any, root: str, url: str) -> None:
        self._connect = connect
        self._fs = fs
        self._root = root
        self.url = url
        self.lanes = _LANES if fs.async_impl else 1
        """The number of requests that this store can make in parallel."""
        self.written = 0
        """The total bytes that this object has written."""
        self.damaged: set[str] = set()
        """The files of frozen parameters that a reader has found damaged. Checkpoints share them, so the next save writes them
        again."""

    @property
    def root(self) -> str:
        return self._root

    def at(self, root: str) -> Store:
        """Returns a store for the folder `root` on the same file system."""
        other = copy.copy(self)
        other._root = root
        other.written = 0
        other.damaged = set()
        other.url = self.url + root.removeprefix(self._root) if self.is_remote else root
        return other

    def address(self, name: str) -> str:
        """Returns the full path or URL of a file, in the form that another library can open."""
        return str(self._fs.unstrip_protocol(self._path(name))) if self.is_remote else self._path(name)

    def reconnect(self) -> None:
        """Connects again after a failure. A client with a single connection, such as that for SFTP, does not do so by itself."""
        if self.lanes == 1:
            self._fs = self._connect()

    def try_writing(self) -> None:
        self.write(name := f".pccl-trial-{secrets.token_hex(8)}", lambda: [b"\n"], 1, "", lambda: True)
        # A failed removal is ignored, because saves work without the permission to delete.
        with contextlib.suppress(OSError):
            self.remove(name)

    def has_room(self, size: int) -> bool:
        return True

    def _path(self, name: str) -> str:
        note_progress()
        return posixpath.join(self._root, name) if name else self._root

    def check(self) -> None:
        """Raises if the store cannot be reached. A listing does not show that, because an absent store looks like an empty
        one."""

    def names(self, folder: str = "") -> list[str]:
        try:
            return [posixpath.basename(one.rstrip("/")) for one in self._fs.ls(self._path(folder), detail=False)]
        except FileNotFoundError:
            return []

    def size(self, name: str) -> int:
        return int(self._fs.size(self._path(name)))

    def is_folder(self, name: str) -> bool:
        return bool(self._fs.isdir(self._path(name)))

    def sizes(self, folder: str) -> dict[str, int]:
        """Returns the size of each file below `folder`, by its path relative to that folder with a leading slash."""
        path = self._path(folder)
        return {name.removeprefix(path): one["size"] for name, one in self._fs.find(path, detail=True).items()}

    def make_folder(self, name: str) -> None:
        self._fs.makedirs(self._path(name), exist_ok=True)

    def make_durable(self, name: str) -> None:
        """Flushes a file that another library has written and closed to the disk. A remote store does nothing."""

    def remove_tree(self, folder: str) -> None:
        self._fs.rm(self._path(folder), recursive=True)

    def read(self, name: str, begin: int | None = None, end: int | None = None) -> bytes:
        return bytes(self._fs.cat_file(self._path(name), start=begin, end=end))

    def remove(self, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            self._fs.rm_file(self._path(name))

    def remove_if_empty(self, folder: str) -> None:
        with contextlib.suppress(OSError):
            if not self.names(folder):
                self._fs.rmdir(self._path(folder))

    def write(self, name: str, content: Content, size: int, scratch: str, only_if: Condition | None = None) -> bool:
        """Writes a file atomically. Returns False, and leaves the old file, if the condition `only_if` returns False.

        If the process is killed meanwhile, a partial file stays in the folder `scratch`."""
        if only_if is not None and not only_if():
            return False
        partial = self._path(posixpath.join(scratch, f"{secrets.token_hex(8)}.partial"))
        self.make_folder(scratch)
        try:
            self._fill(partial, content)
            self.written += size
            with self._lock() if only_if is not None else contextlib.nullcontext():
                if is_written := only_if is None or only_if():
                    self._move(partial, self._path(name))
            return is_written
        finally:
            with contextlib.suppress(OSError):
                self._fs.rm_file(partial)

    def _fill(self, path: str, content: Content) -> None:
        with self._fs.open(path, "wb") as file:
            for piece in content():
                file.write(piece)

    def _lock(self) -> Any:
        return contextlib.nullcontext()

    def _move(self, source: str, target: str) -> None:
        self._fs.mv(source, target)


def make_durable(path: str) -> None:
    """Flushes a file or a folder to the disk. Windows needs write access to the file for that, and cannot open a folder."""
    try:
        with open(path, "rb+") as file:
            os.fsync(file.fileno())
    except (PermissionError, IsADirectoryError):
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            opened.callback(os.close, descriptor := os.open(path, os.O_RDONLY))
            os.fsync(descriptor)


class _Disk(Store):
    is_remote = False

    def make_durable(self, name: str) -> None:
        make_durable(self._path(name))

    def has_room(self, size: int) -> bool:
        # Some mounts report a size of zero, and count as having enough space.
        return (usage := shutil.disk_usage(self._root)).free >= size or not usage.total

    def check(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.listdir(self._root)

    def _fill(self, path: str, content: Content) -> None:
        with open(path, "wb") as file:
            synced = 0
            for piece in content():
                file.write(piece)
                if file.tell() - synced >= _UNSYNCED_BYTES:
                    make_durable(path)
                    synced = file.tell()
        make_durable(path)

    def _lock(self) -> Any:
        if (lock := Lock(self._path(".pccl.lock"))).take(_LOCK_S) is Attempt.BUSY:
            raise TimeoutError(f"another peer has held the lock of {self.url} for {_LOCK_S} s")
        (held := contextlib.ExitStack()).callback(lock.release)
        return held

    def _move(self, source: str, target: str) -> None:
        os.replace(source, target)
        for folder in {os.path.dirname(target), self._root}:
            with contextlib.suppress(OSError):
                make_durable(folder)


class _Bucket(Store):
    """A store in an S3 bucket. It needs no rename and no lock: S3 shows an upload only when it is complete, and can refuse the
    upload if the file has changed meanwhile."""

    _has_conditions = True

    def check(self) -> None:
        bucket, prefix, _ = self._fs.split_path(self._root)
        self._fs.call_s3("list_objects_v2", Bucket=bucket, Prefix=f"{prefix}/", MaxKeys=1)

    def remove_if_empty(self, folder: str) -> None:
        """Does nothing, because a bucket has no folders."""

    def _unchanged(self, name: str) -> dict[str, str]:
        """Returns the arguments that make S3 refuse an upload if the file changes from now on."""
        bucket, key, _ = self._fs.split_path(self._path(name))
        try:
            return {"IfMatch": self._fs.call_s3("head_object", Bucket=bucket, Key=key)["ETag"]}
        except FileNotFoundError:
            return {"IfNoneMatch": "*"}

    def write(self, name: str, content: Content, size: int, scratch: str, only_if: Condition | None = None) -> bool:
        if only_if is None:
            self._upload(name, content, size, {})
            return True
        while (condition := self._unchanged(name)) and only_if():
            try:
                self._upload(name, content, size, condition)
                return True
            except OSError as error:
                if error.errno == errno.ENOSYS and self._has_conditions:
                    self._has_conditions = False
                elif self._unchanged(name) == condition:
                    raise
        return False

    def _upload(self, name: str, content: Content, size: int, condition: dict[str, str]) -> None:
        """Uploads a file, in several parts if it is large. All parts but the last have the same size, as Cloudflare's R2
        requires."""
        bucket, key, _ = self._fs.split_path(self._path(name))
        call = functools.partial(self._fs.call_s3, Bucket=bucket, Key=key)
        parts = _in_parts(content, max(PIECE_BYTES, size // _MOST_UPLOAD_PARTS))
        sent = condition if self._has_conditions else {}

        def commit(method: str, **named: Any) -> None:
            # Check the condition here too, because some S3 servers ignore it.
            if condition and size > 1 and self._unchanged(name) != condition:
                raise FileExistsError(name)
            note_progress()
            call(method, **named, **sent)

        def send(part: tuple[int, bytes]) -> dict[str, Any]:
            answer = call("upload_part", UploadId=upload, PartNumber=part[0], Body=part[1])
            return {"PartNumber": part[0]} | {field: answer[field] for field in ("ETag", "ChecksumSHA256") if field in answer}

        if size <= PIECE_BYTES:
            commit("put_object", Body=b"".join(parts))
        else:
            upload = call("create_multipart_upload")["UploadId"]
            try:
                done = in_parallel(send, enumerate(parts, 1), self.lanes)
                commit("complete_multipart_upload", UploadId=upload, MultipartUpload={"Parts": done})
            except Exception:
                with contextlib.suppress(Exception):
                    call("abort_multipart_upload", UploadId=upload)
                raise
        self.written += size


def _in_parts(content: Content, size: int) -> Iterator[bytes]:
    waiting = bytearray()
    for piece in content():
        waiting += piece
        while len(waiting) >= size:
            yield bytes(waiting[:size])
            del waiting[:size]
    if waiting:
        yield bytes(waiting)


def _without_password(url: str) -> str:
    return re.sub(r"(:/+[^/:@]*):[^/]*@", r"\1@", url)


def check_is_no_url(given: str) -> None:
    """Raises if the path is a URL that has lost a slash, such as "s3:/bucket". It only warns if such a folder exists already.

    `Path` and `os.path.abspath` do that. The checkpoints would then go into a local folder, and be lost with the machine."""
    import fsspec  # type: ignore[import-untyped]

    for slip in re.finditer(r"(?:^|/)(\w{2,}):/(?!/)", url := _without_password(given)):
        if slip[1] not in ("file", "local") and (slip.start() == 0 or slip[1] in fsspec.available_protocols()):
            words = f"checkpoint_dir {url} is a local folder, because a Path has lost a slash of {slip[1]}://"
            if not os.path.exists(url):
                raise refusal(ValueError(f"invalid argument: {words}. Pass the URL as a string, without abspath or resolve"))
            return warnings.warn(f"{words}. Pass the URL as a string, without abspath or resolve", stacklevel=5)


def open_store(given: str) -> Store:
    url = _without_password(given)

    def connect() -> Any:
        fs, root = fsspec.core.url_to_fs(given, skip_instance_cache=True)
        # This option is set afterwards, because fsspec would pass it on to the SFTP client if it were an argument.
        fs.dircache.use_listings_cache = False
        return fs, root

    try:
        import fsspec

        fs, root = connect()
    except ImportError as error:
        package = "s3fs" if url.startswith("s3") else "the package that it names"
        raise ImportError(f"checkpoint_dir {url} cannot be opened: {error}. Install {package} with pip") from error
    except ValueError as error:
        raise ValueError(f"checkpoint_dir {url} cannot be opened: {error}. Pass a path, or a URL of fsspec") from error
    protocols = (fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol
    return (_Disk if "file" in protocols else _Bucket if "s3" in protocols else Store)(lambda: connect()[0], fs, root, url)
