"""Random flows, and the states that they must reach, computed without counts."""

import functools
import random

from dibs.brokers.flows.records import FlowRecord

_RANK = {"dead": 1, "cancelled": 2, "done": 3}


def random_records(seed, size=10):
    """Return the enqueue of a flow with retries, replays and ends of its members, shuffled and with duplicates."""
    dice, records = random.Random(seed), []
    is_wide = seed % 3 > 0
    reach = size if is_wide else 2
    for number in range(size):
        job, flow = f"{seed}-{number}", f"flow-{seed}"
        names = dice.sample(range(number)[-reach:], min(number, reach, dice.randrange(not is_wide, 4)))
        inputs = tuple((f"{seed}-{name}", dice.random() < 0.7, True) for name in names)
        records.append(
            FlowRecord(job, flow, 1, "pending" if inputs else "ready", 1, b"call", "", "task", "q", inputs)
        )
        for version in range(2, 2 + dice.choice([0] * (3 if is_wide else 15) + [1, 2] if inputs else [1, 1, 2, 3])):
            state = dice.choice(["ready", "done", "done", "dead", "dead", "dead", "cancelled"])
            records.append(FlowRecord(job, flow, version, state, version, b"7", state))
    records += dice.sample(records, 5)
    dice.shuffle(records)
    return records


def fan_out(job, children, flow="f"):
    """Return the record of a job that waits for any end of these new jobs."""
    new = tuple(FlowRecord(child, flow, 1, "ready", 1) for child in children)
    return FlowRecord(
        job, flow, 2, "pending", 1, inputs=tuple((child, False, False) for child in children), children=new
    )


def batches(records, seed):
    dice = random.Random(seed)
    while records:
        size = dice.choice([1, 1, 2, 5, 30])
        yield records[:size]
        records = records[size:]


def expected(records):
    """Return the state and the cause of each job."""
    ordered = sorted(records, key=lambda each: (each.state == "done", each.version, _RANK.get(each.state, 0)))
    newest = {record.job: record for record in ordered}

    @functools.cache
    def state(job):
        if job not in newest:
            return "pending", None
        if (record := newest[job]).state != "pending":
            return record.state, None
        if any(state(name)[0] in {"pending", "ready"} for name, _, _ in record.inputs):
            return "pending", None
        needed = [(name, *state(name)) for name, must_succeed, _ in record.inputs if must_succeed]
        if any(seen in {"cancelled", "skipped"} for _, seen, _ in needed):
            return "skipped", None
        causes = [cause or name for name, seen, cause in needed if seen in {"dead", "stalled"}]
        return ("stalled", causes[0]) if causes else ("ready", None)

    return {job: state(job) for job in newest}
