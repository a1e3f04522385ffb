"""A database is refused in a folder that another machine or a cloud service also writes to."""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from dibs import Dibs
from dibs.brokers.sqlite.diagnostics import examine_file
from dibs.brokers.sqlite.storage.filesystem import is_shared
from dibs.errors import StoreUnusable
from dibs.system import mounts
from dibs.system.files import file_uri
from dibs.system.mounts import find_filesystem


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("OneDrive", str(tmp_path / "OneDrive - Firm"))
    monkeypatch.setenv("OneDriveConsumer", "")
    for name in (".dropbox", "Dropbox/.dropbox.cache"):
        (tmp_path / name).mkdir(parents=True)
    return tmp_path


def enter(folder, monkeypatch, platform=sys.platform):
    """Work in this folder, with the synchronised folders of that platform."""
    folder.mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(folder)
    monkeypatch.setattr(mounts, "sys", SimpleNamespace(platform=platform))
    # Finding the file system would use the API of that platform.
    monkeypatch.setattr("dibs.brokers.sqlite.storage.filesystem.find_filesystem", lambda _: "")
    monkeypatch.setattr("dibs.brokers.sqlite.diagnostics.find_filesystem", lambda _: "")


def send(options=""):
    with closing(Dibs(f"sqlite:///jobs.db{options}")) as app:
        app.queue("a")
        app.send("a", "text")


@pytest.mark.parametrize(
    ("platform", "folder", "service"),
    [
        ("win32", "OneDrive - Firm/Documents/shop", "OneDrive"),
        ("win32", "iCloudDrive", "iCloud Drive"),
        ("win32", "Dropbox/shop", "Dropbox"),
        ("darwin", "Library/Mobile Documents/com~apple~CloudDocs/shop", "iCloud Drive"),
        ("darwin", "Library/CloudStorage/OneDrive-Personal", "a cloud service"),
    ],
)
def test_a_synchronised_folder_is_refused_unless_the_url_allows_it(home, monkeypatch, platform, folder, service):
    enter(home / folder, monkeypatch, platform)

    with pytest.raises(StoreUnusable, match=f"synchronised by {service}, .* outside that folder") as raised:
        send()
    send("?unsafe_fs=1")

    path = Path("jobs.db").resolve()
    assert examine_file(path, is_allowed=False, is_deep=False).trouble == str(raised.value)
    assert examine_file(path, is_allowed=True, is_deep=False).trouble is None


@pytest.mark.parametrize(
    ("platform", "folder"), [("win32", "OneDrive - Firm 2"), ("darwin", "Documents"), ("linux", "Dropbox")]
)
def test_another_folder_is_accepted(home, monkeypatch, platform, folder):
    enter(home / folder, monkeypatch, platform)

    send()

    assert Path("jobs.db-run").is_dir()


if sys.platform != "win32":

    def test_documents_are_refused_while_icloud_links_to_them(home, monkeypatch):
        icloud = home / "Library/Mobile Documents/com~apple~CloudDocs"
        icloud.mkdir(parents=True)
        (icloud / "Documents").symlink_to(home / "Documents")
        enter(home / "Documents/shop", monkeypatch, "darwin")

        with pytest.raises(StoreUnusable, match="iCloud Drive"):
            send()


if sys.platform == "darwin":

    @pytest.mark.parametrize("kind", ["smbfs", "nfs", "afpfs", "webdav", "macfuse", "AppleVirtIOFS"])
    def test_a_shared_volume_is_refused(tmp_path, monkeypatch, kind):
        mounts = [
            SimpleNamespace(mountpoint=str(tmp_path), fstype=kind),
            SimpleNamespace(mountpoint="/", fstype="apfs"),
        ]
        monkeypatch.setattr("psutil.disk_partitions", lambda **_: mounts)
        monkeypatch.chdir(tmp_path)

        with pytest.raises(StoreUnusable, match=f"is on a {kind} file system"):
            send()

        assert find_filesystem(tmp_path.parent) == "apfs"


@pytest.mark.parametrize("name", ["a b.db", "100%25.db", "a#b.db", "é.db", *(["a?b.db"] * (sys.platform != "win32"))])
def test_the_uri_of_a_path_opens_that_file(tmp_path, name):
    with closing(sqlite3.connect(f"{file_uri(tmp_path / name)}?mode=rwc", uri=True)):
        assert [each.name for each in tmp_path.iterdir()] == [name]


if sys.platform == "win32":

    @pytest.mark.parametrize(
        "folder",
        [r"\\server\share\a", r"\\?\UNC\server\share", r"\\wsl.localhost\Ubuntu\home", r"\\WSL$\Ubuntu\home"],
    )
    def test_a_network_path_is_recognised_by_its_text(folder):
        kind = find_filesystem(Path(folder))

        assert kind == ("smb" if "server" in folder else "9p")
        assert is_shared(kind)

    def test_a_network_drive_is_refused(tmp_path, monkeypatch):
        assert find_filesystem(Path(rf"\\?\{tmp_path}")) == ""
        monkeypatch.setattr("dibs.system.windows.mounts._drive_type", {tmp_path.anchor.lower(): 4}.get)
        monkeypatch.chdir(tmp_path)

        with pytest.raises(StoreUnusable, match="is on a smb file system"):
            send()

    def test_the_uri_of_a_network_path_has_no_authority():
        assert file_uri(Path(r"\\server\share\a b.db")) == "file:////server/share/a%20b.db"
