"""The RabbitMQ release that a test run uses.

`DIBS_TEST_RABBITMQ=NAME` chooses `.releases/rabbitmq-NAME`, which `tools/releases` installs. The default is the first
supported one on PATH, in the system's package or in `.releases`.
"""

import os
import shutil
from dataclasses import dataclass
from pathlib import Path

_RELEASES = Path(__file__).resolve().parents[2] / ".releases"
_PACKAGE = Path("/usr/lib/rabbitmq/bin")
_OLDEST = (3, 10)
#: What `make servers` installs if there is no other.
FALLBACK = "rabbitmq-4.2"


@dataclass(frozen=True)
class Release:
    """An installation of RabbitMQ."""

    #: A folder with the command `rabbitmq-server`.
    place: Path
    #: The root directory of its processes. Any other than `/` needs chroot.
    root: Path = Path("/")

    @property
    def programs(self) -> Path:
        """The folder of its scripts, seen from `root`."""
        return "/" / self._scripts.relative_to(self.root)

    @property
    def search_path(self) -> str:
        """The value of PATH that finds its Erlang, and `erl_call`, to which some packages have no link."""
        erlang = shutil.which("erl", path=self.place) or shutil.which("erl")
        return f"{Path(erlang).resolve().parent}:{os.environ['PATH']}" if erlang else os.environ["PATH"]

    @property
    def version(self) -> tuple[int, ...]:
        """Its version; empty if it is not installed."""
        names = (found.name.removeprefix("rabbit-") for found in self._scripts.parent.glob("plugins/rabbit-*"))
        return max((tuple(int(part) for part in name.split(".") if part.isdecimal()) for name in names), default=())

    @property
    def is_usable(self) -> bool:
        return self.version >= _OLDEST and shutil.which("erl_call", path=self.search_path) is not None

    @property
    def _scripts(self) -> Path:
        """The command may be a link to a wrapper that refuses most users. The real script is beside that wrapper."""
        return (self.place / "rabbitmq-server").resolve().with_name("rabbitmq-server").resolve().parent


def _installed(name: str) -> Release:
    place = (_RELEASES / name).resolve()
    package = place / _PACKAGE.relative_to("/")
    return Release(package, root=place) if package.is_dir() else Release(place / "bin")


def find() -> Release:
    """Return the release for this run, which may not be installed yet."""
    if chosen := os.environ.get("DIBS_TEST_RABBITMQ"):
        return _installed(f"rabbitmq-{chosen}")
    # Unlike `Path.glob` and `Path.resolve`, `which` raises nothing for a folder that cannot be read.
    folders = (folder for folder in (*os.get_exec_path(), _PACKAGE) if shutil.which("rabbitmq-server", path=folder))
    candidates = (Release(Path(folder)) for folder in folders)
    return next((each for each in candidates if each.is_usable), _installed(FALLBACK))


SYSTEM = Release(_PACKAGE)
RELEASE = find()
