"""Writes all files that are generated from the source: `make reference`.

The list of public names is a promise to users, so this never removes a line from it.
"""

import sys
from pathlib import Path

from tests.interface import interface
from tools.reference import pages

_LIST = Path(__file__).parent.parent / "tests" / "interface.txt"
_ADVICE = (
    "Restore them in the source. Delete a line only if it is unreleased, if its parameter now has a default, "
    "or if the version's page has an upgrade step for it."
)


def main() -> None:
    """Write the pages and the list. Exit with an error if the list would lose a line."""
    for path, text in pages().items():
        path.write_text(text)
    lines = interface()
    if lost := sorted(set(_LIST.read_text().splitlines()) - set(lines)):
        sys.exit("\n  ".join([f"{_LIST} is unchanged, because it would lose these lines:", *lost]) + f"\n{_ADVICE}")
    _LIST.write_text("\n".join([*lines, ""]))


if __name__ == "__main__":
    main()
