"""The benchmark of steps: its targets, and runs that are real."""

import subprocess
import sys
from pathlib import Path

import pytest

from bench.features.steps import RATE, STATEMENTS, verdicts


def test_the_target_is_twice_the_best_case_and_setting_of_dbos():
    ours = {"dibs-postgresql": {RATE: [3000.0], STATEMENTS: [0.7]}}
    found = {"alone": ours | {"dbos": {RATE: [9000.0]}}, "fifty": ours | {"dbos": {RATE: [1000.0]}}}

    assert list(verdicts(found | {"fifty-async": {"dbos-2": {RATE: [2000.0]}}})) == [
        "alone: 0.70 statements a step. The target of at most 1.1 is met.",
        "fifty: 0.70 statements a step. The target of at most 0.6 is MISSED.",
        "fifty: 1.50 times the best of DBOS. The target of 2 is MISSED.",
    ]


@pytest.mark.parametrize(
    "system",
    [
        "dibs",
        pytest.param("dibs-postgresql", marks=pytest.mark.postgres),
        pytest.param("dibs-rabbitmq", marks=pytest.mark.rabbitmq),
    ],
)
def test_each_broker_gets_its_figures(system):
    command = [sys.executable, "-m", "bench.features.steps", "--systems", system, "--rounds", "1"]

    printed = subprocess.check_output(
        [*command, "--cases", "fifty-async", "resume-1000"], cwd=Path(__file__).parents[2], text=True
    )

    rows = [row.split("|") for row in printed.splitlines()[2:] if row.startswith("|")]
    assert [float(row[2].replace(",", "")) > 0 for row in rows] == [True] * (3 if system == "dibs-postgresql" else 2)
