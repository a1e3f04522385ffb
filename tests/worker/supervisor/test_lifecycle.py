"""The stages of an executor."""

from dibs.worker.supervisor.executors.lifecycle import Lifecycle


def test_a_worn_executor_keeps_working_and_its_first_cause_counts():
    lifecycle = Lifecycle(7)

    lifecycle.wear_out("a thread was interrupted")
    assert not lifecycle.is_retired
    lifecycle.retire_at_limit("100 jobs")

    assert (lifecycle.is_retired, lifecycle.worn_by) == (True, "a thread was interrupted")


def test_a_retired_executor_asks_for_no_replacement():
    lifecycle = Lifecycle(7)
    lifecycle.retire()

    lifecycle.wear_out("100 jobs")

    assert not lifecycle.worn_by
