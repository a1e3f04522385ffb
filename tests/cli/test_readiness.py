"""`/readyz` follows the worker's own connection, and not those that the probe opens."""

import os
import signal

import pytest

from tests.cli.scraping import scraped
from tests.support.proxy import Proxy
from tests.support.waiting import until

READY = 200, "ready\n"


def test_a_worker_whose_connection_is_silent_is_not_ready(shell, postgres_world):
    tasks = shell.directory / "tasks.py"
    tasks.write_text(tasks.read_text().replace("Dibs()", "Dibs(handover_timeout=600)"))
    with scraped(shell, "--url", postgres_world.url) as scraper:
        until(lambda: len(postgres_world.backends()) == 1)
        (backend,) = postgres_world.backends()
        os.kill(backend, signal.SIGSTOP)
        try:
            until(lambda: scraper.get("/readyz")[0] == 503, within=25)

            assert (scraper.get("/healthz")[0], scraper.value("dibs_worker_ready")) == (200, 0)
        finally:
            os.kill(backend, signal.SIGCONT)
        until(lambda: scraper.get("/readyz") == READY)


@pytest.mark.parametrize("change", ["CONNECTION LIMIT 1", "PASSWORD 'rotated'"])
def test_a_worker_that_works_is_ready_although_postgresql_refuses_further_logins(shell, postgres_world, change):
    world = postgres_world
    world.open().queues()
    with world.node.role("IN ROLE app") as user, scraped(shell, "--url", world.url_for(user=user)) as scraper:
        world.sql(f"ALTER ROLE {user.partition(':')[0]} {change}")

        assert scraper.get("/readyz") == READY
        assert "No connection" not in scraper.worker.log  # the probe has not waited for one
        assert scraper.value("dibs_worker_ready") == 1


def test_a_worker_that_works_is_ready_although_rabbitmq_refuses_further_logins(shell, rabbit_node):
    with Proxy(rabbit_node.port) as proxy, scraped(shell, "--url", proxy.url()) as scraper:
        proxy.refuse()

        assert scraper.get("/readyz") == READY
        assert scraper.value("dibs_worker_ready") == 1


def test_a_connected_worker_is_not_ready_while_postgresql_refuses_jobs(shell, postgres_world):
    with scraped(shell, "--url", postgres_world.url) as scraper:
        postgres_world.sql("ALTER TABLE dibs.dibs_states ADD CONSTRAINT picky CHECK (false) NOT VALID")

        assert "cannot store jobs" in scraper.get("/readyz")[1]

        postgres_world.sql("ALTER TABLE dibs.dibs_states DROP CONSTRAINT picky")
        until(lambda: scraper.get("/readyz") == READY)
