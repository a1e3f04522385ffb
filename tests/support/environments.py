"""New virtual environments, into which dibs can be installed without a package index."""

import shutil
import venv
from importlib.metadata import distribution

from packaging.requirements import Requirement

from tests.docs.reader import Reader


def create_environment(path):
    """Create an environment with pip, and with the packages that dibs needs to build and to run."""
    venv.create(path, symlinks=True)
    for name in ("pip", "hatchling", "msgspec"):
        lend(name, path)
    (path / "bin" / "pip").write_text('#!/bin/sh\nexec python -m pip "$@"\n')
    (path / "bin" / "pip").chmod(0o755)
    return path


def lend(name, environment):
    """Make an installed package and its dependencies available in another environment."""
    [packages] = environment.glob("lib/*/site-packages")
    package = distribution(name)
    for top in {file.parts[0] for file in package.files} - {"__pycache__"}:
        if top.endswith(".dist-info"):  # uv overlooks a link to this folder
            shutil.copytree(package.locate_file(top), packages / top, dirs_exist_ok=True)
        elif not (packages / top).exists():
            (packages / top).symlink_to(package.locate_file(top))
    for needed in map(Requirement, package.requires or ()):
        if not needed.marker or needed.marker.evaluate({"extra": ""}):
            lend(needed.name, environment)


def shell(directory, environment):
    """Return a shell in a new directory, with an environment activated."""
    directory.mkdir()
    reader = Reader(directory, environment / "bin" / "python")
    del reader.environment["DIBS_URL"]
    # pip reads "0" as: build without isolation.
    reader.environment |= {"PYTHONWARNINGS": "", "PIP_NO_INDEX": "1", "PIP_NO_BUILD_ISOLATION": "0"}
    return reader
