"""All scenarios, in the order in which they are run and shown."""

from bench.scenario import Scenario
from bench.scenarios import (
    cpu,
    depth,
    drain,
    driver,
    enqueue,
    fairness,
    growth,
    latency,
    payload,
    redelivery,
    startup,
    waiting,
)

SCENARIOS: dict[str, Scenario] = {
    module.SCENARIO.name: module.SCENARIO
    for module in (
        enqueue,
        driver,
        drain,
        cpu,
        latency,
        waiting,
        fairness,
        redelivery,
        payload,
        startup,
        depth,
        growth,
    )
}
