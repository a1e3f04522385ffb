"""Runs `dibs chaos` as a process, and checks its report."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec

from dibs.tools.chaos.plan import Plan

COMMAND = [sys.executable, "-P", "-m", "dibs", "chaos", "--json", "--patience", "60"]
#: Seconds that a run may take on a loaded machine, besides those in which it makes faults.
SLACK = 150
#: A short run. Its first fault kills the owner, and its second an executor.
LIMITS = ("--seconds", "8", "--jobs", "200", "--seed", "24", "--limits")
#: A short run with flows, and with the same first faults.
PLAN = Plan(seed=24, jobs=100, seconds=8, has_flows=True, limits="enforced")
FLOWS = ("--flows", "--limits", "--seconds", str(PLAN.seconds), "--jobs", str(PLAN.jobs), "--seed", str(PLAN.seed))
FAULTS = ("started_early", "wrong_arguments", "fanned_out_twice", "unfinished")


def start(*arguments: str, directory: Path) -> subprocess.Popen[str]:
    """Start chaos with a temporary directory of its own."""
    former = signal.signal(
        signal.SIGINT, signal.default_int_handler
    )  # ignored, where the tests run in the background
    try:
        return subprocess.Popen(
            [*COMMAND, *arguments],
            env={**os.environ, "TMPDIR": str(directory)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
    finally:
        signal.signal(signal.SIGINT, former)


def chaos(*arguments: str, directory: Path, code: int = 0) -> dict[str, Any]:
    """Run chaos to its end and return the report."""
    with start(*arguments, directory=directory) as process:
        try:
            out, said = process.communicate(timeout=30 + SLACK)
        except subprocess.TimeoutExpired:
            process.terminate()
            out, said = process.communicate(timeout=30)
    print(said)  # pytest shows it where the test failed
    assert process.returncode == code, said
    report: dict[str, Any] = msgspec.json.decode(out)
    assert report["told"] == report["done"] + sum(report["dead"].values()) + sum(
        len(report[name]) for name in ("wrongly_dead", "lost", "open")
    )
    assert sum(report["completed"].values()) == report["done"]
    assert sum(report["begun"].values()) == report["told"]
    return report


def assert_limits_held(report):
    limits = report["limits"]
    assert (report["lost"], limits["overlaps"], limits["missed_calls"], limits["blocked_keys"]) == ([], [], [], [])
    assert (limits["keys"], limits["unique_keys"]) == (20, 8)
    assert limits["jobs"] > 100
    assert limits["full_keys"] > 0
    series = report["series"]
    assert (series["over_rate"], series["out_of_order"], series["stale"]) == ([], [], [])
    assert min(series["rated_starts"], series["ordered_jobs"], series["debounced_runs"]) > 0


def assert_flows_held(report):
    flows = report["flows"]
    assert (report["lost"], [job for name in FAULTS for job in flows[name]]) == ([], [])
    assert flows["flows"] > 50
    assert min(flows[name] for name in ("fan_outs", "failed", "replayed", "dropped", "cancelled")) > 0
    assert report["covering"]["jobs"] > report["covering"]["keys"]
    assert report["covering"]["blocked_keys"] == []
