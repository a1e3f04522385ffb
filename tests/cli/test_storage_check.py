"""Health checks fail while the broker answers but cannot store a job."""

import os
import resource
from contextlib import closing

import pytest

from dibs.errors import BrokerError, StoreUnusable
from tests.cli.scraping import scraped
from tests.support.rooted import as_root
from tests.support.waiting import until
from tests.support.worlds_sqlite import SqliteWorld


def wait_idle(shell, scraper, *options):
    """Let the worker finish a job. It writes just after "worker ready", and would back off if that failed."""
    shell.ok("enqueue", "tasks:app.add", "1", *options)
    until(lambda: scraper.value("dibs_jobs_total", queue="default", task="tasks.add", outcome="done") == 1)


def assert_not_ready(scraper, cause):
    until(lambda: scraper.get("/readyz")[0] == 503)
    assert "cannot store jobs" in scraper.get("/readyz")[1]
    assert scraper.get("/healthz") == (200, "ok\n")
    (line,) = [line for line in scraper.worker.log.splitlines() if "not ready" in line]
    assert cause in line


def assert_not_ok(ran, cause):
    assert (ran.code, ran.out[:6]) == (1, "not ok")
    assert cause in ran.err


def test_health_checks_fail_until_a_full_disk_has_space_again(shell, tmp_path):
    volume, instead = tmp_path / "volume", "only a volume of its own can be filled"
    volume.mkdir()
    as_root("mount", "-t", "tmpfs", "-o", f"size=8m,uid={os.getuid()}", "dibs-test", str(volume), otherwise=instead)
    url = f"sqlite:///{volume}/dibs.db"
    try:
        with scraped(shell, "--url", url) as scraper:
            wait_idle(shell, scraper, "--url", url)
            with (volume / "log").open("wb", buffering=0) as file:
                file.write(bytes(9_000_000))

            assert_not_ready(scraper, "is full")
            assert_not_ok(shell.dibs("status", "--check", "--url", url), "is full")

            (volume / "log").unlink()
            until(lambda: scraper.get("/readyz")[0] == 200)
            assert shell.dibs("status", "--check", "--url", url).code == 0
    finally:
        as_root("umount", "--lazy", str(volume), otherwise=instead)


def test_a_worker_whose_writes_fail_is_not_ready(shell):
    with scraped(shell) as scraper:
        wait_idle(shell, scraper)
        (wal,) = shell.directory.glob("*.db-wal")
        resource.prlimit(scraper.worker.pid, resource.RLIMIT_FSIZE, (wal.stat().st_size, resource.RLIM_INFINITY))

        assert_not_ready(scraper, "reports an error")


def test_the_check_fails_on_a_database_that_is_open_for_reading_only(tmp_path):
    with closing(SqliteWorld(tmp_path)) as world:
        broker = world.open()
        broker.queues()
        broker._engine._open()._connection.execute("PRAGMA query_only = 1")

        with pytest.raises(StoreUnusable, match="can't be written"):
            broker.check_storage()


def test_the_check_fails_on_a_full_database_although_one_job_would_fit_into_a_gap(tmp_path):
    with closing(SqliteWorld(tmp_path)) as world:
        broker = world.open()
        broker.queues()
        broker._engine._open()._connection.execute("PRAGMA max_page_count = 1")  # no more pages than it has

        with pytest.raises(BrokerError, match="is full"):
            broker.check_storage()


def test_health_checks_fail_during_an_alarm(shell, rabbit_node):
    with scraped(shell, "--url", rabbit_node.url) as scraper, rabbit_node.alarm():
        assert_not_ready(scraper, "low on memory")
        assert_not_ok(shell.dibs("status", "--check", "default", "--url", rabbit_node.url), "Cannot store")
        assert scraper.value("dibs_queue_ready", queue="default") == 0
