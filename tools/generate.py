"""Writes all files that are generated from the source: `make reference`.

The lists of public names and of PostgreSQL's objects are promises to users, so this never removes a line from them.
"""

import sys
from pathlib import Path

from tests.brokers.postgres.fingerprints import fingerprints
from tests.interface import interface
from tools.reference import pages

_TESTS = Path(__file__).parent.parent / "tests"
_ADVICE = "Restore them in the source. Delete a line only if it is unreleased, or if its parameter now has a default."


def main() -> None:
    """Write the pages and the lists. Exit with an error if a list would lose a line."""
    for path, text in pages().items():
        path.write_text(text)
    lists = {_TESTS / "interface.txt": interface(), _TESTS / "brokers/postgres/fingerprints.txt": fingerprints()}
    refusals = []
    for path, lines in lists.items():
        if lost := sorted(set(path.read_text().splitlines()) - set(lines)):
            refusals += [f"{path} is unchanged, because it would lose these lines:", *(f"  {line}" for line in lost)]
        else:
            path.write_text("\n".join([*lines, ""]))
    if refusals:
        sys.exit("\n".join([*refusals, _ADVICE]))


if __name__ == "__main__":
    main()
