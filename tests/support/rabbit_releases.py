"""The RabbitMQ release that a test run uses.

`DIBS_TEST_RABBITMQ=NAME` chooses `.releases/rabbitmq-NAME`, which `tools/releases` installs. The default is the
system's own package.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

_RELEASES = Path(__file__).resolve().parents[2] / ".releases"


@dataclass(frozen=True)
class Release:
    """An installation of RabbitMQ: a Debian system's package, or a conda environment."""

    place: Path

    @property
    def root(self) -> Path:
        """The root directory of its processes. Any other than `/` needs chroot."""
        return Path("/") if self._is_conda else self.place

    @property
    def programs(self) -> Path:
        """The folder of its scripts, seen from `root`. The wrappers in /usr/sbin refuse most users."""
        return self.place / "lib/rabbitmq/sbin" if self._is_conda else Path("/usr/lib/rabbitmq/bin")

    @property
    def search_path(self) -> str:
        """The value of PATH that finds its Erlang."""
        return f"{self.place}/bin:" * self._is_conda + os.environ["PATH"]

    @property
    def version(self) -> tuple[int, ...]:
        """Its version; empty if it is not installed."""
        folder = "lib/rabbitmq" if self._is_conda else "usr/lib/rabbitmq/lib/*"
        names = (found.name.removeprefix("rabbit-") for found in self.place.glob(f"{folder}/plugins/rabbit-*"))
        return max((tuple(int(part) for part in name.split(".") if part.isdecimal()) for name in names), default=())

    @property
    def _is_conda(self) -> bool:
        return (self.place / "conda-meta").is_dir()


SYSTEM = Release(Path("/"))
_CHOSEN = os.environ.get("DIBS_TEST_RABBITMQ")
RELEASE = Release((_RELEASES / f"rabbitmq-{_CHOSEN}").resolve()) if _CHOSEN else SYSTEM
