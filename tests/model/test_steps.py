"""The header of a job's steps, in crashes and merges."""

from msgspec.structs import replace

from dibs.model.checkpoints import SavedSteps, count_crash, excuse, has_run_before, read_steps, start_over
from dibs.model.journal_writer import FinishedStep, JournalWriter
from dibs.model.keys import Keys, with_keys
from dibs.model.merging import must_continue, refresh
from tests.support.waiting import job

JOB = job("a", task="task")


def with_count(message, count):
    return replace(read_steps(message.headers), count=count, is_in_doubt=False).put(message)


def test_only_a_new_step_excuses_the_deaths_of_workers_or_ends_a_series_of_crashes():
    excused = excuse(with_count(JOB, 1), 50)
    crashed = replace(count_crash(excused)[0], crashes=1)

    assert (excuse(JOB, 50), excuse(with_count(excused, 1), 50)) == (None, None)
    assert read_steps(excuse(with_count(excused, 2), 50).headers).excuses == 2
    assert [count_crash(with_count(crashed, count))[1] for count in (1, 2)] == [2, 1]


def test_the_time_before_a_handover_does_not_count_as_waiting():
    writer = JournalWriter(JOB, {})
    writer.resume((), SavedSteps())
    for ended in (20, 40):
        writer.take(FinishedStep(("step", b"", ended), 10, ended, b"null", {}))

    assert [has_run_before(writer.mark(JOB).headers, started) for started in (5, 30)] == [False, True]


def test_a_job_that_gets_a_checkpoint_has_no_steps_and_an_invalid_header_counts_as_none():
    assert read_steps(start_over(with_count(JOB, 3)).headers).count == 0
    assert [read_steps({"dibs-steps": header}) for header in (7, "[", '{"count":"x"}')] == [SavedSteps()] * 3


def test_a_debounced_job_keeps_its_steps_only_if_it_has_the_newest_content_already():
    keys = Keys(unique="a" * 32, debounce=1000, called=5)
    waiting, newest = with_count(with_keys(JOB, keys), 3), with_count(with_keys(job("a", task="task"), keys), 9)

    same, newer = refresh(waiting, newest), refresh(waiting, with_keys(newest, replace(keys, called=6)))

    assert read_steps(same.headers) == SavedSteps(count=3)
    assert (read_steps(newer.headers).count, bool(read_steps(newer.headers).epoch)) == (0, True)


def test_a_deployment_does_not_merge_a_job_with_steps_into_its_duplicate():
    unique = with_keys(JOB, Keys(unique="a" * 32, skips=True))

    assert (must_continue(unique), must_continue(with_count(unique, 1))) == (False, True)
