"""Keyword arguments beside older versions, which stored them by position."""

import json

import pytest

from tests.compat.releases import NEWEST
from tests.compat.versions import Version

APP = """
import functools, json, os, sys
import dibs
app = dibs.Dibs(namespace={!r})

def locked(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return [args[0], function(*args, **kwargs)]
    return wrapper

@app.task(name="clean", tags="account")
def clean(account: int, dry_run: bool = False) -> list:
    return [account, dry_run]

@app.task(name="guarded", tags="account")
@locked
def guarded(account: int, dry_run: bool = False) -> list:
    return [account, dry_run]

if __name__ == "__main__" and sys.argv[1] == "enqueue":
    print(*[task.enqueue(dry_run=True, account=7).id for task in (clean, guarded)])
elif __name__ == "__main__":
    print(json.dumps([app.job(job).result(60) for job in sys.argv[1:]]))
"""


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", NEWEST])
@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_the_other_version_runs_a_call_with_keywords(shared_world, tmp_path, release, first, second):
    (tmp_path / "cleaning.py").write_text(APP.format(getattr(shared_world, "namespace", "")))
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    producer, other = (Version(name, tmp_path, variables, release) for name in (first, second))
    jobs = producer.python("-m", "cleaning", "enqueue").split()

    with other.worker("cleaning:app"):
        results = json.loads(other.python("-m", "cleaning", *jobs))

    assert results == [[7, True], [7, [7, True]]]
