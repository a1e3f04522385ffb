"""The PostgreSQL release that a test run uses.

`DIBS_TEST_POSTGRES=NAME` chooses `.releases/postgresql-NAME`, which `tools/releases` installs. The default is the
first supported one on PATH, in the system's packages or in `.releases`.
"""

import os
import re
import subprocess
from pathlib import Path

from tests.support.private_server import USER

_RELEASES = Path(__file__).resolve().parents[2] / ".releases"
_OLDEST = 15
#: What `make servers` installs if there is no other.
FALLBACK = "postgresql-18"


def find():
    """Return the folder with the programs for this run, which may not be installed yet."""
    if chosen := os.environ.get("DIBS_TEST_POSTGRES"):
        return (_RELEASES / f"postgresql-{chosen}" / "bin").resolve()
    packages = sorted([*Path("/usr").glob("lib/postgresql/*/bin"), *Path("/usr").glob("pgsql-*/bin")], reverse=True)
    servers = (Path(folder, "postgres") for folder in (*os.get_exec_path(), *packages))
    candidates = (server.resolve().parent for server in servers if os.access(server, os.X_OK))
    return next((each for each in candidates if version(each) >= _OLDEST), (_RELEASES / FALLBACK / "bin").resolve())


def version(folder):
    """Return the major version of the server in a folder, or 0 if the server's user cannot run it."""
    try:
        said = subprocess.check_output([folder / "initdb", "--version"], cwd="/", text=True, **USER)
    except OSError, subprocess.CalledProcessError:
        return 0
    return int(re.search(r"\d+", said)[0])
