"""This version names the cause of a `Retry`. Its groups of errors must stay those of the older versions."""

import json
from collections import Counter

import pytest

from tests.compat.versions import Version
from tests.support.waiting import until

APP = """
import json, os, sys
import dibs
app = dibs.Dibs(namespace={!r}, defaults=dict(retries=0))
Scripted = type("Scripted", (Exception,), dict(__module__="__main__"))

class Busy(dibs.Retry): ...

def fail(kind):
    try:
        raise (Scripted if kind == "script" else ConnectionError)("closed")
    except Exception as error:
        raise dict(bury=dibs.Bury, busy=Busy).get(kind, dibs.Retry)() from error

@app.task(name="charge")
async def charge(kind: str) -> None:
    if kind == "bare":
        raise dibs.Retry
    fail(kind)

@app.consumer("orders", retries=0)
def consume(message) -> None:
    fail("plain")

if __name__ == "__main__" and sys.argv[1] == "enqueue":
    for kind in "plain", "script", "bury", "busy", "bare":
        charge.enqueue(kind)
    app.send("orders", b"7")
elif __name__ == "__main__":
    print(json.dumps(sorted([job.error_group, job.error_class] for job in app.jobs(status="dead").jobs)))
"""


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_both_versions_put_a_failure_with_a_cause_into_the_same_group(shared_world, tmp_path, release):
    (tmp_path / "bank.py").write_text(APP.format(getattr(shared_world, "namespace", "")))
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": "bank:app", "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))

    def read(version):
        return json.loads(version.python("-m", "bank", "read"))

    for version, letters in (old, 6), (new, 12):
        version.python("-m", "bank", "enqueue")
        with version.worker("bank:app"):
            until(lambda letters=letters: len(read(new)) == letters)

    groups = Counter(group for group, _ in read(old))
    assert sorted(groups.values()) == [2, 2, 2, 2, 4]
    assert Counter(group for group, _ in read(new)) == groups
    for version in old, new:
        for command in "errors", "dead":
            listed = version.dibs(command, "--json")
            assert [group for group in groups if group not in listed] == []
    assert Counter(path for _, path in read(new)) == {
        "builtins.ConnectionError": 4,
        "__main__.Scripted": 1,  # the older worker does not store that path
        "dibs.outcome.Retry": 3,
        "dibs.outcome.Bury": 2,
        "bank.Busy": 2,
    }
    assert "ConnectionError: closed" in new.dibs("dead", "list", "orders")
