"""A cancel in small batches, between which members end or fan out and the canceller crashes."""

import random
import sqlite3
from contextlib import closing

from dibs.brokers.flows.cancellation import Cancellation
from dibs.brokers.flows.records import following
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.tables import schema
from tests.brokers.flows.model import fan_out
from tests.support.flow_tables import member


def random_flow(dice):
    flow, unused = [member("running")], {"running"}
    for number in range(12):
        inputs = dice.sample([each.job for each in flow], min(len(flow), dice.randrange(3)))
        cut = dice.randrange(3)
        flow.append(member(str(number), *inputs[:cut], any_end=inputs[cut:]))
        unused = {*unused, str(number)} - {*inputs}
    return [*flow, member("last", any_end=sorted(unused)), member("cleanup", any_end=["last"])]


def disturb(table, dice):
    released = [step.job for step in table.page("", 99) if step.state == "released" and step.job != "running"]
    if released and dice.random() < 0.4:
        job = dice.choice(released)
        table.apply([dice.choice([following(job, "done", 2), following(job, "dead", 2), fan_out(job, [f"{job}+"])])])


def test_a_cancel_releases_nothing_and_ends_with_the_last_running_input():
    for seed in range(80):
        dice = random.Random(seed)
        with closing(sqlite3.connect(":memory:")) as connection:
            schema.create(connection)
            table, cancellation = FlowTable(connection), Cancellation(["last", "unknown"])
            table.apply(random_flow(dice))

            while cancellation.has_more:
                stopped = [step.job for step in cancellation.advance(table, 2) if step.job != "running"]
                assert len(stopped) <= 2
                assert table.apply([following(job, "cancelled", 2) for job in stopped]).ready == [], seed
                disturb(table, dice)
                if dice.random() < 0.1:
                    cancellation = Cancellation(["last"])
            effects = table.apply([following("running", "done", 3)])

            assert "last" in {step.job for step in effects.skipped}, seed
            assert [step.job for step in effects.ready] == ["cleanup"], seed
            assert table.summary().unfinished_jobs == 1, seed
