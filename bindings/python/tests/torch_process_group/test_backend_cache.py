"""The backend of torch.distributed is never taken from a folder that another user can change."""

import importlib.util
import os
import pathlib
import subprocess
import tempfile

import pccl
import pytest

# By its path, because pccl.torch imports PyTorch.
spec = importlib.util.spec_from_file_location("cache", pathlib.Path(pccl.__file__).parent / "torch/_backend/_cache.py")
cache = importlib.util.module_from_spec(spec)
spec.loader.exec_module(cache)
pytestmark = pytest.mark.filterwarnings("error")


def private_folder():
    return cache.private_folder("key", "library.so")


@pytest.fixture
def places(tmp_path, monkeypatch):
    """The folder in the user's cache, and the one in a temporary folder that all users share."""
    (tmp_path / "tmp").mkdir()
    (tmp_path / "tmp").chmod(0o1777)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return tmp_path / "cache/pccl/key", tmp_path / f"tmp/pccl-{os.geteuid()}/key"


def test_new_folder_is_private_with_any_umask(places):
    before = os.umask(0)
    try:
        assert private_folder() == private_folder() == places[0]
    finally:
        os.umask(before)
    assert places[0].stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("part", ["../..", "..", ".", "library.so"])
def test_cache_that_others_can_write_is_not_used(places, part):
    (private_folder() / "library.so").touch()
    exposed = (places[0] / part).resolve()
    exposed.chmod(0o777)
    with pytest.warns(UserWarning, match=f"other users can write to {exposed}\\."):
        assert private_folder() == places[1]


def test_link_into_an_open_folder_is_not_used(places, tmp_path):
    (private_folder() / "library.so").symlink_to(tmp_path / "tmp/planted.so")
    with pytest.warns(UserWarning, match="is a symbolic link"):
        assert private_folder() == places[1]


def test_open_temporary_folder_is_not_used(places, tmp_path):
    (tmp_path / "cache").touch()
    places[1].parent.mkdir()
    places[1].parent.chmod(0o777)
    with pytest.warns(UserWarning, match="other users can write"):
        assert private_folder() is None
    assert not places[1].exists()


@pytest.fixture
def volumes(places, tmp_path):
    """Both places are in folders with the mode of Kubernetes' emptyDir."""
    for name in ("cache", "tmp"):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name).chmod(0o777)
    return places


def test_folder_in_an_open_volume_cannot_be_replaced(volumes, tmp_path):
    folder = private_folder()
    (folder / "library.so").write_text("built")
    assert private_folder().samefile(volumes[0])
    volumes[0].parent.rename(tmp_path / "cache/moved")
    volumes[0].mkdir(parents=True)
    (volumes[0] / "library.so").write_text("replaced")
    assert subprocess.check_output(["cat", folder / "library.so"], pass_fds=cache.descriptors_of(folder)) == b"built"


@pytest.mark.parametrize("fault", ["..", ".", "library.so", "link", "owner"])
def test_changeable_folder_in_an_open_volume_is_not_used(volumes, tmp_path, fault):
    (private_folder() / "library.so").touch()
    place = volumes[0].parent
    if fault == "link":
        place.symlink_to(place.rename(tmp_path / "cache/moved"))
    elif fault != "owner":
        (volumes[0] / fault).chmod(0o777)
    elif os.geteuid() == 0:
        os.chown(place, 4711, 0)
    else:
        pytest.skip("only root can give a file away")
    with pytest.warns(UserWarning, match=f"is not kept in {place}"):
        assert private_folder().samefile(volumes[1])


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
@pytest.mark.parametrize(
    ("user", "group", "words"), [(4711, 0, "belongs to the user with the number 4711"), (0, 4711, "can write")]
)
def test_folder_of_another_user_or_group_is_not_used(places, user, group, words):
    folder = private_folder()
    folder.chmod(0o770)
    assert private_folder() == folder  # the group of root has no other member
    os.chown(folder, user, group)
    with pytest.warns(UserWarning, match=words):
        assert private_folder() == places[1]


def test_read_only_folder_is_used_only_if_it_has_the_file(places, monkeypatch):
    """Root can write to every folder, so the test replaces the answer of the system."""
    folder = private_folder()
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: (path, mode) != (folder, os.W_OK) and access(path, mode))
    assert private_folder() == places[1]
    (folder / "library.so").touch()
    assert private_folder() == folder
