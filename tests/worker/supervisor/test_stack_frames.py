"""Finding a job's thread in a dump of `faulthandler`."""

from dibs.execution import run
from dibs.ledger.stack import StackFrame
from dibs.worker.supervisor.monitoring.stacks import find_in_dump

IDLE = 'Current thread 0x01 (most recent call first):\n  File "threading.py", line 1 in join\n\n'


def thread(function: str) -> str:
    return (
        "Thread 0x02 [dibs-slot-0] (most recent call first):\n"
        f'  File "/srv/caf\\xe9.py", line 7 in {function}\n'
        f'  File "{run.__file__}", line 1 in run\n'
        '  File "threading.py", line ??? in run\n\n'
    )


def test_the_only_job_has_the_only_thread_that_is_inside_a_task():
    assert find_in_dump(IDLE + thread("f"), {5: "other-name"}) == {5: [StackFrame("/srv/café.py", 7, "f")]}


def test_jobs_of_one_task_get_no_stack_because_it_may_be_that_of_another():
    dump = thread("mail") + thread("mail") + IDLE + thread("sync")

    assert find_in_dump(dump, {1: "shop.mail", 2: "shop.mail", 3: "shop.sync"}).keys() == {3}


def test_a_waiting_coroutine_does_not_get_the_stack_of_the_one_that_blocks_the_loop():
    assert find_in_dump(thread("mail"), {1: "shop.mail", 2: "shop.mail"}) == {}
