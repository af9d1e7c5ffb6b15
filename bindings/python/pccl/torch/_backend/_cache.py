"""Chooses the cache folder of the compiled backend. The process runs code from it, so no other user may be able to change it."""

from __future__ import annotations

import contextlib
import grp
import os
import pathlib
import pwd
import stat
import tempfile
import warnings
from collections.abc import Iterator

_DESCRIPTORS = pathlib.Path("/proc/self/fd")


def private_folder(name: str, file: str) -> pathlib.Path | None:
    """Makes or finds a cache folder with this name that no other user can change. Returns None if there is none.

    The folder is writable or has `file` already, as in the read-only image of a container.

    It warns about each location that is unsafe. If all locations are below folders that others can change, as Kubernetes'
    emptyDir volumes are, the returned path leads through a file descriptor of this process. A child process needs
    `descriptors_of()` to use such a path."""
    found = None
    unsafe = {}
    for place in _places():
        try:
            # The path is resolved, because somebody could redirect a symbolic link in it after the check.
            folder = (place / name).resolve()
            reason = _make(folder) or next(filter(None, map(_exposure, folder.iterdir())), None)
        except (OSError, RuntimeError):
            continue
        if reason:
            unsafe[place] = reason
        elif _is_usable(folder, file):
            found = folder
            break
    for place, reason in unsafe.items():
        if found is None and (found := _held_open(place, name, file)):
            break
        warnings.warn(
            f'the "pccl" backend of torch.distributed is not kept in {place}: {reason}. Correct that, or set XDG_CACHE_HOME '
            "to a folder of your own",
            stacklevel=2,
        )
    return found


def descriptors_of(path: pathlib.Path) -> tuple[int, ...]:
    """Returns the file descriptors that a child process must inherit to use a path below a result of `private_folder()`."""
    return (int(path.relative_to(_DESCRIPTORS).parts[0]),) if path.is_relative_to(_DESCRIPTORS) else ()


def _is_usable(folder: pathlib.Path, file: str) -> bool:
    return os.access(folder, os.W_OK) or os.access(folder / file, os.R_OK)


def _held_open(place: pathlib.Path, name: str, file: str) -> pathlib.Path | None:
    """Opens the folder `place`, and returns a path to its subfolder `name` through /proc/self/fd, or None if that is unsafe.

    Another user can rename the folder, but cannot redirect a descriptor. The descriptor stays open as long as the process
    lives."""
    try:
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(place, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError:
        return None
    with contextlib.suppress(OSError):
        status = os.fstat(descriptor)
        folder = _DESCRIPTORS / str(descriptor) / name
        if status.st_uid == os.geteuid() and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            folder.mkdir(mode=0o700, exist_ok=True)
            if not _exposure(folder) and not any(map(_exposure, folder.iterdir())) and _is_usable(folder, file):
                return folder
    os.close(descriptor)
    return None


def _places() -> Iterator[pathlib.Path]:
    yield pathlib.Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "pccl")
    yield pathlib.Path(tempfile.gettempdir(), f"pccl-{os.geteuid()}")


def _make(folder: pathlib.Path) -> str | None:
    """Makes the folder and its parents, and returns None. Stops at the first that another user can change, and returns the
    reason."""
    for path in (*reversed(folder.parents), folder):
        if not path.exists():
            path.mkdir(mode=0o700, exist_ok=True)
        if reason := _exposure(path, is_parent=path != folder):
            return reason
    return None


def _exposure(path: pathlib.Path, is_parent: bool = False) -> str | None:
    """Returns a description of how another user can change this file or folder, or None if nobody else can."""
    status = path.lstat()
    # The owner of "/" is trusted too, because root's folders have another user id in a container without privileges.
    if status.st_uid not in (os.geteuid(), 0, os.stat("/").st_uid):
        return f"{path} belongs to the user with the number {status.st_uid}"
    if stat.S_ISLNK(status.st_mode):
        return f"{path} is a symbolic link"
    # In a folder with the sticky bit, such as /tmp, only the owner of an entry can replace it.
    if is_parent and status.st_mode & stat.S_ISVTX:
        return None
    if status.st_mode & stat.S_IWOTH or status.st_mode & stat.S_IWGRP and not _is_own_group(path, status.st_gid):
        return f"other users can write to {path}"
    return None


def _is_own_group(path: pathlib.Path, number: int) -> bool:
    """Returns whether the group with this id is the user's private group, and `path` has no access control list.

    Many systems give each user a group without other members, and let that group write to new files."""
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
        group = grp.getgrgid(number)
        has_access_list = "system.posix_acl_access" in os.listxattr(path)
    except (KeyError, OSError):
        return False
    return group.gr_name == user and set(group.gr_mem) <= {user} and not has_access_list
