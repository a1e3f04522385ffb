"""The checks of `dibs doctor`, from diagnostics to findings: what no test can make at will."""

import os

import msgspec
import pytest

from dibs.brokers.contract import QueueInfo
from dibs.errors import BrokerBusy
from dibs.ledger.job_info import Backlog, JobInfo
from dibs.model.diagnostics import (
    Diagnostics,
    FileDiagnostics,
    ManagementDiagnostics,
    PolicyDiagnostics,
    RabbitDiagnostics,
    SqliteDiagnostics,
)
from dibs.tools.doctor.diagnosis import diagnose
from dibs.tools.doctor.finding import count
from dibs.tools.doctor.overdue import compare
from dibs.tools.doctor.snapshot import DoctorSnapshot, gather
from tests.support.infos import NOW, a_job, a_queue
from tests.tools.top.views import worker


def a_snapshot(server: RabbitDiagnostics | None = None, **changes: object) -> DoctorSnapshot:
    diagnostics = Diagnostics(location="amqp://h/", server="RabbitMQ 4.0.5", rabbitmq=server)
    return msgspec.structs.replace(DoctorSnapshot(diagnostics=diagnostics, now=NOW, version="1.0"), **changes)


def names(snapshot: DoctorSnapshot) -> list[str]:
    return [finding.name for finding in diagnose(snapshot)]


def a_server(**changes: object) -> RabbitDiagnostics:
    return msgspec.structs.replace(RabbitDiagnostics(version="4.0.5", user="u", virtual_host="/"), **changes)


def test_where_nothing_is_known_nothing_is_wrong() -> None:
    assert names(a_snapshot()) == names(a_snapshot(a_server())) == []


@pytest.mark.parametrize(
    ("count", "says"), [(999, "999 jobs died in the last hour, 0 in the hour"), (1000, "1000 or more jobs died")]
)
def test_as_many_deaths_as_were_looked_at_may_be_more(count: int, says: str) -> None:
    dead = [a_job(id=str(number), status="dead", ended=NOW - 1000) for number in range(count)]

    (finding,) = diagnose(a_snapshot(dead=dead))

    assert says in finding.what


def test_that_fewer_die_than_before_is_no_alarm_though_not_all_were_looked_at() -> None:
    ended = [NOW - 1000] * 700 + [NOW - 4_000_000] * 300
    dead = [a_job(id=str(number), status="dead", ended=at) for number, at in enumerate(ended)]

    assert "dead-letters-grow" not in names(a_snapshot(dead=dead))


def test_what_strangers_named_commands_nobody_who_pastes_a_command() -> None:
    (told,) = diagnose(a_snapshot(dead=[a_job(id="x; reboot", status="dead", crashes=3)]))

    assert told.mend.startswith("dibs job 'x; reboot'  #")


def test_a_file_of_another_user_is_not_taken_away_from_him() -> None:
    file = FileDiagnostics(path="/srv/dibs.db", owner=os.geteuid() + 1, mode=0o600, is_usable=False)
    store = SqliteDiagnostics(
        path=file.path,
        sqlite="3.45.0",
        known_schema=3,
        schema=3,
        filesystem="ext4",
        is_network=False,
        is_allowed=False,
        run_directory="/srv/dibs.db-run",
        has_run_directory=True,
        free_bytes=10**12,
        files=[file],
    )

    (told,) = diagnose(
        msgspec.structs.replace(
            a_snapshot(), diagnostics=Diagnostics(location="/srv/dibs.db", server="", store=store)
        )
    )

    assert (told.name, told.mend.split("  #")[0]) == ("file-access", f"run dibs as user {file.owner}, who owns it")


def test_a_server_that_is_too_old_is_a_problem() -> None:
    assert names(a_snapshot(a_server(version="3.9.29"))) == ["server-too-old"]


@pytest.mark.parametrize(("offset", "expected"), [(4.0, []), (60.0, ["clock-skew"]), (-60.0, ["clock-skew"])])
def test_a_clock_of_the_server_that_is_wrong_is_told(offset: float, expected: list[str]) -> None:
    assert names(a_snapshot(a_server(management=ManagementDiagnostics(clock_offset=offset)))) == expected


@pytest.mark.parametrize(
    ("job", "queue", "expected"),
    [
        (a_job(due=NOW - 90_000), a_queue(), ["overdue"]),
        (a_job(due=NOW - 5_000), a_queue(), []),
        (a_job(due=NOW - 90_000), a_queue(ready=1), []),  # it has come
        (a_job(due=NOW - 90_000, status="delayed"), a_queue(), []),
        (a_job(due=NOW - 90_000), a_queue(delayed=0), []),  # this broker counts them itself
    ],
)
def test_delayed_jobs_that_did_not_come_are_told(job: JobInfo, queue: QueueInfo, expected: list[str]) -> None:
    missing = compare([job], queue, [], NOW)

    told = names(a_snapshot(overdue=[missing] if missing else [], queues=[queue]))

    assert [name for name in told if name == "overdue"] == expected


def test_a_ledger_that_takes_too_long_to_read_is_a_note() -> None:
    (told,) = diagnose(a_snapshot(unread=(10_000, 5_000_000)))

    assert (told.name, told.severity) == ("ledger-unread", "note")
    assert "10,000 of 5,000,000" in told.what


def test_tasks_that_could_not_all_be_counted_are_a_note() -> None:
    (told,) = diagnose(a_snapshot(backlog=Backlog({("a", "t"): 10_000}, is_cut=True)))

    assert (told.name, told.severity) == ("ledger-unread", "note")
    assert "10,000 jobs" in told.what


def test_the_worst_comes_first() -> None:
    snapshot = a_snapshot(queues=[a_queue(dead=1), a_queue(name="b", ready=1, consumers=0)], troubles=["no"])

    assert [finding.severity for finding in diagnose(snapshot)] == ["problem", "warning", "note", "note"]


def test_what_can_not_be_asked_for_is_told_and_the_rest_looked_at() -> None:
    class Broken:
        """A broker that answers nothing but what it stands on."""

        def examine(self, *_: object, **__: object) -> Diagnostics:
            return Diagnostics(location="x", server="y")

        def queues(self, *_: object) -> list[QueueInfo]:
            raise BrokerBusy("others have it")

        def check_storage(self) -> None:
            pass

        @property
        def ledger(self) -> object:
            raise BrokerBusy("still")

        gate = flows = schedules = paused_tasks = ledger

    snapshot = gather(Broken(), [], tasks=None, version="1")  # type: ignore[arg-type]  # as far as it is asked

    assert snapshot.troubles == ["still", "others have it", *["still"] * 5]  # the workers are asked first
    assert names(snapshot) == ["unreadable"] * 7


def test_numbers_have_their_noun() -> None:
    assert [count(number, "job") for number in (0, 1, 2000)] == ["0 jobs", "1 job", "2,000 jobs"]


def test_a_policy_of_all_queues_is_told_once_and_cleared_as_what_it_is() -> None:
    queues = ["dibs.dead", *(f"dibs.delay.{number:02}" for number in range(20)), "mail"]
    policies = [
        PolicyDiagnostics(name=name, is_operators=name == "theirs", queue=queue, definition={"max-length": 5})
        for name in ("ours", "theirs")
        for queue in queues
    ]

    ours, theirs = diagnose(a_snapshot(a_server(management=ManagementDiagnostics(policies=policies))))

    assert "'ours' applies to mail, dibs.dead, dibs.delay.00 and 19 more: " in ours.what
    assert ours.mend.startswith("rabbitmqctl clear_policy -p / ours  # ")
    assert theirs.mend.startswith("rabbitmqctl clear_operator_policy -p / theirs  # ")


@pytest.mark.parametrize(
    ("version", "limit", "is_told"),
    [("4.2.5", 5, True), ("4.2.5", 2**31 - 1, False), ("4.2.5", -1, False), ("3.10.8", -1, True)],
)
def test_a_policy_that_lifts_the_delivery_limit_is_not_a_problem(version, limit, is_told):
    policy = PolicyDiagnostics(name="p", queue="mail", definition={"delivery-limit": limit})

    told = names(a_snapshot(a_server(version=version, management=ManagementDiagnostics(policies=[policy]))))

    assert ("dropping-policy" in told) == is_told


def test_of_many_workers_of_another_version_some_are_named() -> None:
    workers = [worker(f"w{number}:1", version="0.9" if number else "1.0") for number in range(9)]

    (told,) = diagnose(a_snapshot(workers=workers))

    assert told.what == (
        "dibs is 1.0 here, but a different version on 8 of 9 workers: w1:1 0.9, w2:1 0.9, w3:1 0.9 …"
    )


def test_a_command_names_the_app_that_was_named() -> None:
    queue = a_queue(ready=1, consumers=0)

    (told,) = diagnose(a_snapshot(queues=[queue], app="shop:app"))

    assert told.mend == "dibs worker shop:app -q a"
