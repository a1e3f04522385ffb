"""A worker whose connection is cut keeps its jobs for as long as it needs to log in again."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest

from dibs import Dibs
from dibs.brokers.postgres.consumer import recovery
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.libpq import login
from dibs.outcome import Done
from tests.brokers.postgres.consumers import HOUR, advisory_locks, hold, let_judge_fixture, long_lease_fixture, status  # noqa: F401
from tests.support.proxy import Proxy
from tests.support.waiting import job, receive, until

pytestmark = pytest.mark.usefixtures("long_lease")


@pytest.fixture
def slow_login(monkeypatch):
    """Each connection reports that its login took ten minutes."""
    greet = Database._greet

    def greet_late(database, connection, *arguments, **options):
        connection.login_seconds = 600.0
        return greet(database, connection, *arguments, **options)

    monkeypatch.setattr(Database, "_greet", greet_late)


@pytest.mark.usefixtures("slow_login")
def test_a_worker_keeps_its_job_while_it_logs_in_again(postgres_world, let_judge):
    with Proxy(postgres_world.node.port) as proxy:
        holder, delivery = hold(postgres_world, port=proxy.port)
        judge = postgres_world.open().consume(["a"], limit=1)
        with closing(holder):
            with proxy.silence():
                proxy.cut()
                until(lambda: advisory_locks(postgres_world) == 1)

                let_judge(postgres_world)

                assert judge.receive(1) == []
            holder.settle([(delivery, Done())])
    assert status(postgres_world, delivery) == "done"


def test_a_worker_has_its_lock_again_after_the_first_round_trip(postgres_world, monkeypatch):
    read_clock, seen = Database.read_clock, []

    def watch(database, connection):
        read_clock(database, connection)
        seen.append((connection.round_trips, advisory_locks(postgres_world)))

    def log_in_when_unlocked(*arguments, log_in=login.log_in, **options):
        until(lambda: advisory_locks(postgres_world) == 0)
        return log_in(*arguments, **options)

    with Proxy(postgres_world.node.port) as proxy:
        holder, _ = hold(postgres_world, port=proxy.port)
        monkeypatch.setattr(Database, "read_clock", watch)
        monkeypatch.setattr(login, "log_in", log_in_when_unlocked)
        with closing(holder):
            proxy.cut()

            assert holder.receive(1) == []

            assert seen[0] == (1, 1)
            assert advisory_locks(postgres_world) == 1


@pytest.mark.usefixtures("slow_login")
def test_a_worker_that_does_not_return_in_its_time_loses_its_job(postgres_world, let_judge, monkeypatch):
    def check_half_an_hour_later(checker, check=recovery.Recovery.check):
        checker._suspects = {suspect: end - HOUR / 2 for suspect, end in checker._suspects.items()}
        return check(checker)

    with Proxy(postgres_world.node.port) as proxy:
        holder, delivery = hold(postgres_world, port=proxy.port)
        judge = postgres_world.open().consume(["a"], limit=1)
        with closing(holder), proxy.silence():
            proxy.cut()
            until(lambda: advisory_locks(postgres_world) == 1)
            let_judge(postgres_world)

            monkeypatch.setattr(recovery.Recovery, "check", check_half_an_hour_later)

            assert [each.message.id for each in receive(judge, 1)] == [delivery.message.id]


@pytest.mark.usefixtures("slow_login")
def test_a_slow_login_does_not_extend_a_lease(postgres_world):
    _, delivery = hold(postgres_world)
    judge = postgres_world.open().consume(["a"], limit=1)

    postgres_world.sql("UPDATE dibs.dibs_sessions SET lease = '1 ms' WHERE worker = 1")

    assert [each.message.id for each in receive(judge, 1)] == [delivery.message.id]


class Vault:
    """A password function that fails while it is sealed."""

    def __init__(self, url):
        self.is_sealed, self.failures = False, 0
        self._password = urlsplit(url).password or ""

    def __call__(self):
        if self.is_sealed:
            self.failures += 1
            raise OSError("sealed")
        return self._password


def test_a_worker_keeps_its_job_while_its_password_function_fails(postgres_world, let_judge):
    vault = Vault(postgres_world.url)
    postgres_world.open().send([job("a")])
    with (
        Proxy(postgres_world.node.port) as proxy,
        closing(Dibs(postgres_world.url_for(port=proxy.port), password=vault)) as app,
    ):
        holder = app.broker.consume(["a"], limit=1)
        (delivery,) = receive(holder, 1)
        judge = postgres_world.open().consume(["a"], limit=1)

        vault.is_sealed = True
        proxy.cut()
        until(lambda: vault.failures >= 6)
        let_judge(postgres_world)
        vault.is_sealed = False

        assert judge.receive(1) == []
        holder.settle([(delivery, Done())])
    assert status(postgres_world, delivery) == "done"


def test_a_closing_worker_stores_its_outcome_once_its_password_function_works_again(postgres_world):
    vault = Vault(postgres_world.url)
    postgres_world.open().send([job("a")])
    with (
        Proxy(postgres_world.node.port) as proxy,
        closing(Dibs(postgres_world.url_for(port=proxy.port), password=vault)) as app,
    ):
        holder = app.broker.consume(["a"], limit=1)
        (delivery,) = receive(holder, 1)
        holder._mailbox.is_in_background = vault.is_sealed = True
        proxy.cut()
        until(lambda: vault.failures)
        holder.settle([(delivery, Done())])
        enough = vault.failures + 4

        def unseal_later():
            vault.is_sealed = vault.failures < enough
            return HOUR

        holder.close(unseal_later)

    assert status(postgres_world, delivery) == "done"
