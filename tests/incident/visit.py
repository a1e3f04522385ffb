"""The shop after its bad night, with live workers, and the checks that commands and the dashboard share."""

import re
import shlex
import subprocess
import sys
from contextlib import closing, contextmanager

from dibs import Dibs
from dibs.model.message import now_ms
from tests.incident.script import FLOOD_SECONDS, FLOOD_SLOTS, ORDERS_A_MINUTE, OUTAGE
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT

HUNG_LINE = "return warehouse.recv(1024)"
REFUSED_MAILS = len(OUTAGE) * ORDERS_A_MINUTE
#: The resolution of RabbitMQ's delays, in ms.
_DELAY_STEP = 125


class Shop:
    """An open shop. `env` lets a command reach it."""

    def __init__(self, app, env):
        self.app, self.env = app, env
        self.invoice = app.task(name="shop.send_invoice", queue="orders")(_order)
        self.charge = app.task(name="shop.charge", queue="orders")(_order)

    @contextmanager
    def replaying_mails(self):
        """Assert that the block replays the refused mails, at most 20 a second, and no other dead letter."""
        mails, invoices = self._ids("shop.send_mail", "dead"), self._ids("shop.send_invoice", "dead")
        assert len(mails) == REFUSED_MAILS
        asked = now_ms()

        yield

        until(lambda: mails <= self._ids("shop.send_mail", "done"))
        starts = sorted(self.app.job(mail).info().started - asked for mail in mails)
        assert all(start >= place * 1000 / 20 - _DELAY_STEP for place, start in enumerate(starts)), starts
        dead = self.app.jobs(task="shop.send_invoice", status="dead", limit=1000).jobs
        assert invoices <= {job.id for job in dead if job.ended <= asked}

    def _ids(self, task, status):
        return {job.id for job in self.app.jobs(task=task, status=status, limit=1000).jobs}

    def check_paused_invoices(self):
        """Assert that an invoice waits while a later job of its queue runs."""
        invoices = []

        def is_held():  # RabbitMQ's workers learn of a pause after the command has returned
            if not invoices or invoices[-1].info().status == "done":
                invoices.append(self.invoice.enqueue("acme", 0))
            return invoices[-1].info().status == "delayed"

        until(is_held)
        assert self.charge.enqueue("acme", 0).result(TIMEOUT) == 1999
        assert not invoices[-1].info().runs

    def is_good_forecast(self, text):
        """Tell whether a text says when the flood is over, within 20 %."""
        said = re.search(r"empty in (\d+) min", text)
        (flooded,) = [queue for queue in self.app.control.queues("exports") if queue.name == "exports"]
        true = flooded.ready * FLOOD_SECONDS / FLOOD_SLOTS / 60
        return said is not None and abs(int(said[1]) - true) <= 0.2 * true


def _order(tenant: str, order: int):
    raise AssertionError("Only the shop's workers run jobs.")


@contextmanager
def open_shop(world, folder):
    """Run `python -m tests.incident` on a world until the end of the block."""
    namespace = getattr(world, "namespace", "")
    command = [sys.executable, "-m", "tests.incident", folder, "--url", world.url, "--namespace", namespace]
    with subprocess.Popen(command, cwd=ROOT) as process:
        try:
            until(lambda: (folder / "env").exists() or process.poll() is not None, within=10 * TIMEOUT)
            env = dict(word.split("=", 1) for word in shlex.split((folder / "env").read_text()) if word != "export")
            with closing(Dibs(world.url, namespace=namespace)) as app:
                yield Shop(app, env)
        finally:
            process.terminate()
