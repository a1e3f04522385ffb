"""Private files, writes at an offset, disk space and mounts."""

import errno
import os
import shutil
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from dibs.system import files
from dibs.system.mounts import find_filesystem, is_mount_point


@pytest.fixture
def descriptor(tmp_path):
    descriptor = files.create_private(tmp_path / "file")
    yield descriptor
    os.close(descriptor)


def test_reads_and_writes_at_an_offset_keep_the_position(descriptor, tmp_path):
    assert files.write_at(descriptor, b"abc", 2) == 3
    synced = files.open_for_sync(tmp_path / "file")
    files.sync(synced)
    os.close(synced)

    assert files.read_at(descriptor, 10, 1) == b"\0abc"
    assert os.lseek(descriptor, 0, os.SEEK_CUR) == 0


def test_bytes_are_stored_unchanged(descriptor, tmp_path):
    files.write_at(descriptor, b"\n\r\n\x1a", 0)

    assert (tmp_path / "file").read_bytes() == files.read_at(descriptor, 10, 0) == b"\n\r\n\x1a"


def test_allocating_keeps_the_content_and_never_shrinks(descriptor, tmp_path):
    files.write_at(descriptor, b"abc", 0)

    files.allocate(descriptor, 1_500_000)
    files.allocate(descriptor, 10)

    assert (tmp_path / "file").read_bytes() == b"abc".ljust(1_500_000, b"\0")


def test_a_file_that_is_open_for_sync_can_be_removed(tmp_path):
    (tmp_path / "file").touch()
    descriptor = files.open_for_sync(tmp_path / "file")

    (tmp_path / "file").unlink()

    os.close(descriptor)
    assert list(tmp_path.iterdir()) == []


def test_a_usable_disk_has_room(tmp_path):
    space = files.disk_space(tmp_path)

    assert 0 < space.free_bytes <= space.total_bytes == shutil.disk_usage(tmp_path).total
    assert not space.is_read_only
    assert not space.is_out_of_inodes


if sys.platform != "win32":

    def test_a_private_file_is_closed_to_other_users_and_to_programs(descriptor):
        assert os.fstat(descriptor).st_mode & 0o777 == 0o600
        assert not os.get_inheritable(descriptor)

    def test_links_are_not_followed(tmp_path):
        (tmp_path / "to-nothing").symlink_to(tmp_path / "missing")
        (tmp_path / "to-directory").symlink_to(tmp_path)

        with pytest.raises(FileExistsError):
            files.create_private(tmp_path / "to-nothing")
        with pytest.raises(OSError, match="to-directory"):
            files.give_away_directory(tmp_path / "to-directory", tmp_path)
        with pytest.raises(OSError, match="to-directory"):
            os.open(tmp_path / "to-directory", files.NO_FOLLOW)

    def test_allocated_space_is_not_a_hole(descriptor):
        files.allocate(descriptor, 100_000)

        assert os.fstat(descriptor).st_blocks * 512 >= 100_000


if sys.platform == "linux":

    def test_mounts_are_found(tmp_path):
        assert is_mount_point(Path("/proc"))
        assert not is_mount_point(tmp_path)
        assert find_filesystem(Path("/proc/self")) == "proc"


if sys.platform == "darwin":

    @pytest.mark.parametrize("number", [errno.ENOTSUP, errno.EIO], ids=errno.errorcode.get)
    def test_only_an_unsupported_full_sync_falls_back_to_fsync(descriptor, monkeypatch, number):
        def fail(*_):
            raise OSError(number, os.strerror(number))

        synced = []
        monkeypatch.setattr("fcntl.fcntl", fail)
        monkeypatch.setattr(os, "fsync", synced.append)

        with pytest.raises(OSError, match="Input/output") if number == errno.EIO else nullcontext():
            files.sync(descriptor)

        assert synced == ([] if number == errno.EIO else [descriptor])
