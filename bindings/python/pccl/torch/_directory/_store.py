"""Files below a path or a URL of fsspec. A file appears whole or not at all. Jobs make all calls."""

from __future__ import annotations

import contextlib
import os
import posixpath
import secrets
from collections.abc import Callable, Iterable
from typing import Any

from ._job import note_progress

PIECE_BYTES = 5 << 20
"""The smallest part of an upload to S3."""
_MOST_UPLOAD_PARTS = 9000
_UNSYNCED_BYTES = 256 << 20
"""More could make one fsync look like a store that hangs."""

Content = Callable[[], Iterable[bytes | memoryview]]
Condition = Callable[[], bool]


class Store:
    """Any file system of fsspec. It has no lock, so another writer can come between a condition and the move of a file."""

    def __init__(self, fs: Any, root: str) -> None:
        self._fs, self._root = fs, root
        self.damaged: set[str] = set()
        """Shared files that a reader has found damaged, and that the next save writes again."""

    def _path(self, name: str) -> str:
        note_progress()
        return posixpath.join(self._root, name) if name else self._root

    def check(self) -> None:
        """Raises if the store is absent, which its listing does not tell from an empty one."""

    def names(self, folder: str = "") -> list[str]:
        try:
            return [posixpath.basename(one.rstrip("/")) for one in self._fs.ls(self._path(folder), detail=False)]
        except FileNotFoundError:
            return []

    def size(self, name: str) -> int:
        return int(self._fs.size(self._path(name)))

    def read(self, name: str, begin: int | None = None, end: int | None = None) -> bytes:
        return bytes(self._fs.cat_file(self._path(name), start=begin, end=end))

    def remove(self, name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            self._fs.rm_file(self._path(name))

    def remove_if_empty(self, folder: str) -> None:
        with contextlib.suppress(OSError):
            if not self.names(folder):
                self._fs.rmdir(self._path(folder))

    def write(self, name: str, content: Content, size: int, scratch: str, only_if: Condition | None = None) -> None:
        """`only_if` looks at the file that would be replaced. A kill leaves a partial file in the folder `scratch`."""
        if only_if is not None and not only_if():
            return
        partial = self._path(f"{scratch}/{secrets.token_hex(8)}.partial")
        self._fs.makedirs(self._path(scratch), exist_ok=True)
        try:
            self._fill(partial, content)
            with self._lock() if only_if is not None else contextlib.nullcontext():
                if only_if is None or only_if():
                    self._move(partial, self._path(name))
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


class _Disk(Store):
    def check(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.listdir(self._root)

    def _fill(self, path: str, content: Content) -> None:
        with open(path, "wb") as file:
            synced = 0
            for piece in content():
                file.write(piece)
                if file.tell() - synced >= _UNSYNCED_BYTES:
                    os.fsync(file.fileno())
                    synced = file.tell()
            file.flush()
            os.fsync(file.fileno())

    def _lock(self) -> Any:
        import filelock

        held = contextlib.ExitStack()
        with contextlib.suppress(NotImplementedError):  # some network file systems have no locks
            held.enter_context(filelock.FileLock(self._path(".pccl.lock"), timeout=30))
        return held

    def _move(self, source: str, target: str) -> None:
        os.replace(source, target)
        for folder in {os.path.dirname(target), self._root}:
            with contextlib.suppress(OSError), contextlib.ExitStack() as opened:  # Windows cannot open a folder
                opened.callback(os.close, descriptor := os.open(folder, os.O_RDONLY))
                os.fsync(descriptor)


class _Bucket(Store):
    """S3 shows an upload when it is complete, and can refuse it if the file has changed meanwhile."""

    def check(self) -> None:
        bucket, prefix, _ = self._fs.split_path(self._root)
        self._fs.call_s3("list_objects_v2", Bucket=bucket, Prefix=f"{prefix}/", MaxKeys=1)

    def remove_if_empty(self, folder: str) -> None:
        """A bucket has no folders."""

    def _unchanged(self, name: str) -> dict[str, str]:
        try:
            return {"IfMatch": self._fs.info(self._path(name))["ETag"]}
        except FileNotFoundError:
            return {"IfNoneMatch": "*"}

    def write(self, name: str, content: Content, size: int, scratch: str, only_if: Condition | None = None) -> None:
        if only_if is None:
            return self._upload(name, content, size, {})
        while (condition := self._unchanged(name)) and only_if():
            try:
                return self._upload(name, content, size, condition)
            except OSError:
                if self._unchanged(name) == condition:
                    raise

    def _upload(self, name: str, content: Content, size: int, condition: dict[str, str]) -> None:
        block_size = max(PIECE_BYTES, size // _MOST_UPLOAD_PARTS)
        file = self._fs.open(self._path(name), "wb", block_size=block_size, autocommit=False, **condition)
        try:
            for piece in content():
                file.write(piece)
            file.close()
            if condition and self._unchanged(name) != condition:  # other stores with this protocol can ignore the condition
                raise FileExistsError(name)
            note_progress()
            file.commit()
        except Exception:
            file.closed = True
            with contextlib.suppress(Exception):
                file.discard()
            raise


def open_store(url: str) -> Store:
    try:
        import fsspec  # type: ignore[import-untyped]

        fs, root = fsspec.core.url_to_fs(url, use_listings_cache=False)
    except ImportError as error:
        package = "s3fs" if url.startswith("s3") else "the package that it names"
        raise ImportError(f"checkpoint_dir {url} cannot be opened: {error}. Install {package} with pip") from error
    except ValueError as error:
        raise ValueError(f"checkpoint_dir {url} cannot be opened: {error}. Pass a path, or a URL of fsspec") from error
    protocols = (fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol
    return (_Disk if "file" in protocols else _Bucket if "s3" in protocols else Store)(fs, root)
