"""Findings about tasks whose limits can hinder each other."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Dibs, Limit
from dibs.client.state import state_of
from tests.tools.doctor.looking import found, look

TOKENS = Limit("tokens", rate=180_000, per=60).cost("size")
SPEED = Limit("speed", rate=5)


def call(tenant=0, host=0, size=1): ...


def diagnose(folder, **tasks):
    with closing(Dibs(f"sqlite:///{folder}/dibs.db")) as app:
        for name, limits in tasks.items():
            app.task(name=name, limit=limits)(call).enqueue()
        return found(replace(look(app.url), gating=state_of(app).gating))


@pytest.mark.parametrize(
    ("tasks", "may_starve"),
    [
        *[(tasks, False) for tasks in ("ab a", "ab ba b", "at", "at a", "tp")],
        *[(tasks, True) for tasks in ("ab a bc", "at t", "th")],
    ],
)
def test_a_task_may_starve_only_if_other_jobs_use_both_its_limits_separately(tmp_path, tasks, may_starve):
    limits = {name: Limit(name, running=1) for name in "abcthp"}
    limits |= {"t": limits["t"].by("tenant"), "h": limits["h"].by("host"), "p": limits["p"].by("tenant", "host")}

    findings = diagnose(tmp_path, **{names: [limits[name] for name in names] for names in tasks.split()})

    assert ("limits-may-starve" in findings) == may_starve


@pytest.mark.parametrize(
    "limits",
    [
        (TOKENS, Limit("even", rate=450, per=60)),
        (Limit("in", rate=900, burst=90).cost("size"), Limit("even", rate=900).cost("size")),
        (SPEED, Limit("even", rate=10_000, per=86_400)),
    ],
)
def test_a_rate_without_a_burst_is_named_beside_costs_or_a_faster_rate(tmp_path, limits):
    assert diagnose(tmp_path, call=limits)["rate-lacks-burst"].mend.startswith("give 'even' a burst=")


@pytest.mark.parametrize(
    "limits",
    [
        (TOKENS, Limit("requests", rate=450, per=60, burst=25)),
        (TOKENS, Limit("all", running=2)),
        (SPEED, Limit("quota", rate=8000, per=86_400, burst=2000)),
        (SPEED, Limit("tenants", rate=10, per=60).by("tenant")),
    ],
)
def test_other_limits_need_no_burst(tmp_path, limits):
    assert "rate-lacks-burst" not in diagnose(tmp_path, call=limits)
