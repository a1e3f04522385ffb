"""A module that enqueues when it is imported would do so again in each executor and command."""

import pytest

SCRIPT = """\
import asyncio
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from dibs import Dibs

app = Dibs(find_task=lambda name: import_module("late").refund)

@app.task(name="charge")
def charge(order):
    print("charging", order)

"""
LATE = """\
from billing import app, charge

@app.task(name="refund")
def refund(): ...

if __name__ == "__main__":
    refund.enqueue()
charge.enqueue(7)
"""


def tasks_of(shell):
    return sorted(job["task"] for job in shell.ok("jobs", "--json").json()["jobs"])


@pytest.mark.parametrize(
    "call",
    [
        "charge.enqueue(7)",
        "asyncio.run(charge.aenqueue(7))",
        "ThreadPoolExecutor().submit(app.enqueue_many, [charge.prepare(7)]).result()",
    ],
)
def test_a_worker_and_a_command_refuse_it_until_it_has_a_main_guard(shell, call):
    script = shell.directory / "billing.py"
    script.write_text(SCRIPT + call)
    shell.paste("python billing.py")

    for ran in shell.dibs("worker", "billing", "--burst", "-p", "2"), shell.dibs("jobs", "--app", "billing"):
        assert ran.code == 2
        assert 'billing.py", line 12' in ran.err
        assert 'Move it under `if __name__ == "__main__":`' in ran.err

    assert tasks_of(shell) == ["charge"]
    script.write_text(f'{SCRIPT}if __name__ == "__main__": {call}')
    assert shell.ok("worker", "billing", "--burst", "-p", "2").out.count("charging") == 1


def test_a_hook_at_the_start_may_enqueue(shell):
    (shell.directory / "billing.py").write_text(f"{SCRIPT}app.on_start(lambda: print(charge.enqueue(7).id))")

    shell.ok("worker", "billing", "--burst", "-p", "1")

    assert tasks_of(shell) == ["charge"]


def test_a_module_that_is_imported_for_a_job_is_refused_too(shell):
    (shell.directory / "billing.py").write_text(SCRIPT)
    (shell.directory / "late.py").write_text(LATE)
    shell.paste("python late.py")

    ran = shell.ok("worker", "billing", "--burst", "-p", "1")

    assert "This enqueue would be repeated" in ran.err
    assert tasks_of(shell) == ["charge", "refund"]
