"""The dashboard needs no folder of its own, so it also runs from a zip file."""

import shutil
import subprocess
import sys
from pathlib import Path

import dibs

SCRIPT = """
import sys
sys.path.insert(0, sys.argv[1])
import dibs
from dibs.dashboard import dashboard
from starlette.testclient import TestClient

assert dibs.__file__.startswith(sys.argv[1])
with TestClient(dashboard(dibs.Dibs("memory://"), is_guarded=True)) as client:
    print([client.get(path).status_code for path in ("/", "/static/dibs.css", "/static/other.css")])
"""


def test_pages_and_their_files_are_served_from_a_zip(tmp_path):
    archive = shutil.make_archive(tmp_path / "app", "zip", Path(dibs.__file__).parent.parent, "dibs")

    ran = subprocess.run([sys.executable, "-c", SCRIPT, archive], capture_output=True, text=True, check=False)

    assert ran.stdout == "[200, 200, 404]\n", ran.stderr
