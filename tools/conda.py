"""Installs packages from conda-forge into a folder, without conda and without root.

    python -m tools.conda .releases/postgresql-18 postgresql=18

It leaves nothing outside of that folder.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path

import rattler


def main() -> None:
    """Install the packages that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("packages", nargs="+")
    parser.add_argument("--platform", type=rattler.Subdir, default=rattler.Subdir.current(), help="such as win-64")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    # On the same file system, the files are linked instead of copied.
    with tempfile.TemporaryDirectory(dir=options.folder) as cache:
        asyncio.run(_install(options.packages, options.folder.absolute(), options.platform, Path(cache)))


async def _install(packages: list[str], folder: Path, platform: rattler.Subdir, cache: Path) -> None:
    records = await rattler.solve(
        ["conda-forge"],
        packages,
        gateway=rattler.Gateway(cache_dir=cache / "index"),
        platforms=[platform, "noarch"],
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(records, folder, cache_dir=cache / "packages", platform=platform, show_progress=False)


if __name__ == "__main__":
    main()
