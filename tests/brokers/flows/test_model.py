"""The tables of flows against a model that computes each state from all records."""

from collections import Counter

import pytest

from dibs.brokers.flows import records
from tests.brokers.flows.model import batches, expected, random_records
from tests.support.flow_tables import new_table


def states(table):
    return {step.job: (step.state, step.cause) for step in table.page("", 1000)}


def follow(known, effects):
    """Do as a broker does, which learns of states only through effects."""
    for step in (*effects.ready, *effects.pending, *effects.skipped, *effects.ended):
        known[step.job] = step.state, None
    for step, cause in effects.stalled:
        known[step.job] = "stalled", cause.id


@pytest.mark.parametrize("first", [0, 150])
def test_states_effects_and_counts_agree_with_the_model_after_each_batch(first):
    for seed in range(first, first + 150):
        applied, known = [], {}
        with new_table() as table:
            for batch in batches(random_records(seed), seed):
                applied += batch

                follow(known, table.apply(batch))

                assert states(table) == known == expected(applied), seed
            counts, summary = Counter(state for state, _ in known.values()), table.summary()
            assert summary.unfinished_jobs == counts["pending"] + counts["ready"], seed
            assert (summary.pending_jobs, summary.stalled_jobs) == (counts["pending"], counts["stalled"]), seed
            assert table.count_steps() == len(known), seed


def test_a_dump_with_the_records_that_were_applied_meanwhile_rebuilds_the_tables():
    for seed in range(150):
        everything = random_records(seed)
        later, log = everything[-6:], []
        with new_table() as table, new_table() as successor:
            table.apply(everything[:-6])
            for page in table.dump(3):
                log += page, later[:2]
                table.apply(later[:2])
                del later[:2]

            for message in [*log, later]:
                successor.apply(records.decode(records.encode(message)))

            assert states(successor) == expected(everything), seed
