"""An operator who runs the commands that `dibs doctor` advises."""

import contextlib
import io
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dibs.cli.main import _parser
from dibs.model.message import new_id
from tests.support.waiting import until

QUEUE = "it's $(mail)"
on_sqlite = pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)


class Operator:
    """Examines an app that has a namespace, with `--app` and `--url`."""

    def __init__(self, world):
        self._world = world
        self._namespace = getattr(world, "namespace", "shop")
        self.module = f"shop_{new_id()[-12:]}"
        Path(f"{self.module}.py").write_text(
            f"from dibs import Dibs\napp = Dibs(namespace={self._namespace!r})\n"
            f"@app.task(name='work', queue={QUEUE!r})\ndef work(): ...\n"
        )

    def open(self):
        return self._world.open(namespace=self._namespace)

    def advice(self):
        options = _parser().parse_args(["doctor", "--json", "--app", f"{self.module}:app", "--url", self._world.url])
        with contextlib.redirect_stdout(io.StringIO()) as out:
            options.run(options)
        return {each["name"]: each["mend"] for each in json.loads(out.getvalue())["findings"]}

    def find(self, name):
        until(lambda: name in self.advice())
        return self.advice()[name]

    def paste(self, line, *more):
        assert "guest:guest" not in line
        line = " ".join([line.partition("  #")[0], *more]).replace(":***@", ":guest@")
        env = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        return subprocess.run(["bash", "-c", line], env=env, stdout=subprocess.PIPE, text=True, check=True).stdout

    def assert_gone(self, name):
        until(lambda: name not in self.advice())


@pytest.fixture
def operator(shared_world, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    return Operator(shared_world)
