"""Creates an environment for the tests with the lowest versions that `pyproject.toml` allows users to have.

    python -m tools.lowest .releases/lowest

The `dev` extra keeps the versions of `tools/constraints.txt` that fit.
"""

import argparse
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parent.parent
#: The pinned versions of these conflict with a lowest version, so pip chooses others.
_UNPINNED = {"fastapi", "opentelemetry-sdk", "opentelemetry-semantic-conventions", "psycopg-binary"}
#: With the pinned version of this, the lowest Starlette gives warnings, which fail the tests.
_FOR_STARLETTE = ("anyio==4.11.0",)


def main() -> int:
    """Create or update the environment, and return pip's exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    venv.create(folder, symlinks=True, with_pip=True)
    lowest = _lowest_versions()
    # Flask asks for a later patch release of Jinja than dibs does, but works with this one.
    jinja = lowest.pop("jinja2")
    pins = (ROOT / "tools/constraints.txt").read_text().splitlines()
    kept = [pin for pin in pins if canonicalize_name(Requirement(pin).name) not in {*lowest, *_UNPINNED}]
    constraints = folder / "constraints.txt"
    constraints.write_text("\n".join([*lowest.values(), *kept]))
    install = [folder / "bin/python", "-m", "pip", "install", "--quiet", "--no-compile"]
    code = subprocess.call([*install, "--constraint", constraints, "--editable", f"{ROOT}[dev]"])
    return code or subprocess.call([*install, "--no-warn-conflicts", jinja, *_FOR_STARLETTE])


def _lowest_versions() -> dict[str, str]:
    """Return a pin for each dependency that has a lower bound, by name."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [line for name, lines in project["optional-dependencies"].items() if name != "dev" for line in lines]
    return {
        canonicalize_name(requirement.name): f"{requirement.name}=={bound.version}"
        for requirement in map(Requirement, project["dependencies"] + extras)
        for bound in requirement.specifier
        if bound.operator == ">="
    }


if __name__ == "__main__":
    sys.exit(main())
