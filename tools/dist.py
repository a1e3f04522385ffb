"""Builds the source distribution from the files in git, and the wheel from that.

    python -m tools.dist FOLDER [--repository URL]

The README becomes the description on PyPI, where a relative link leads nowhere. With `--repository`, its links and
pictures lead to this version's tag there. Without it, they become plain text.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from dibs.version import VERSION

ROOT = Path(__file__).parents[1]
# Code matches too, so that brackets inside it are not taken for a link.
_CODE_OR_LINK = re.compile(r"(?s:```.*?```)|`[^`]*`|(!?)\[([^][]*)\]\((?!#|\w+:)([^)]+)\)")


def describe(readme: str, repository: str | None) -> str:
    """Return a README without relative links."""

    def replace(found: re.Match[str]) -> str:
        picture, text, path = found.groups()
        if path is None:
            return found[0]
        if not repository:
            return text
        return f"{picture}[{text}]({repository}/{'raw' if picture else 'blob'}/v{VERSION}/{path})"

    return _CODE_OR_LINK.sub(replace, readme)


def tracked_files() -> list[str]:
    """Return the paths of the files in git."""
    return subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")[:-1]


def build(folder: Path, repository: str | None) -> None:
    """Write both distributions into a folder."""
    with tempfile.TemporaryDirectory() as scratch:
        source = Path(scratch, "source")
        for name in tracked_files():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, source / name)
        readme = source / "README.md"
        readme.write_text(describe(readme.read_text("utf-8"), repository), "utf-8")
        _build_target("sdist", source, folder)
        subprocess.run(["tar", "-xf", folder / f"dibs-{VERSION}.tar.gz", "-C", scratch], check=True)
        _build_target("wheel", Path(scratch, f"dibs-{VERSION}"), folder)


def _build_target(target: str, source: Path, folder: Path) -> None:
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", target, "-d", folder], cwd=source, check=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Build the source distribution and the wheel.")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--repository", metavar="URL", help="the repository's address on GitHub")
    arguments = parser.parse_args()
    build(arguments.folder.absolute(), arguments.repository)
