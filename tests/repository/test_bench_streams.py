"""The benchmark of streams: its sums, its targets, and runs that are real but tiny."""

import subprocess
import sys
from pathlib import Path

import pytest

from bench.apps.tokens import lags
from bench.features.streams import LAG, PROCESSOR, STATEMENTS, table, verdicts


def test_a_tokens_lag_counts_from_when_it_was_due():
    arrivals = [(10.05, ["  0 ", "  1 "]), (10.1, ["  2 "])]

    assert lags(arrivals, 10.0, 3) == pytest.approx([0.05, 0.03, 0.06])


@pytest.mark.parametrize("tokens", [["  0 "], ["  1 ", "  0 "], ["  0 ", "  1 ", "  1 "]])
def test_a_lost_misplaced_or_repeated_token_fails_the_measurement(tokens):
    with pytest.raises(ValueError, match="not the 2 of its job"):
        lags([(1.0, tokens)], 0.0, 2)


def test_a_system_without_a_figure_has_an_empty_cell():
    rounds = {"a": {PROCESSOR: [1.0, 3.0, 1.5]}, "b": {STATEMENTS: [2000.0], PROCESSOR: [7.0]}}

    assert list(table("usual", rounds)) == [
        "| usual | a | b |",
        "|---|--:|--:|",
        "| Statements a second |  | 2,000 |",
        "| Processor seconds | 1.50 (1.00 to 3.00) | 7.00 |",
    ]


def test_the_targets_compare_round_by_round_and_only_what_was_measured():
    ours = {STATEMENTS: [201.0], PROCESSOR: [1.0, 2.0, 9.0], LAG: [130.0]}
    theirs = {PROCESSOR: [4.0, 2.0, 30.0], LAG: [100.0]}

    assert list(verdicts({"dibs-postgresql": ours, "dbos": theirs})) == [
        "Statements a second: 201.00. The target of at most 200 is MISSED.",
        "Processor seconds, against DBOS: 0.30 (0.25 to 1.00). The target of at most 0.333 is met.",
        "Median lag, ms, against DBOS: 1.30. The target of at most 1.2 is MISSED.",
    ]
    assert [len(list(verdicts(each))) for each in ({"dibs-postgresql": ours}, {"dbos": theirs})] == [1, 0]


@pytest.mark.parametrize(
    "system",
    [
        "dibs",
        pytest.param("dibs-postgresql", marks=pytest.mark.postgres),
        pytest.param("dibs-rabbitmq", marks=pytest.mark.rabbitmq),
    ],
)
def test_each_broker_gets_its_figures(system):
    command = [sys.executable, "-m", "bench.features.streams", "--systems", system, "--quick", "--rounds", "1"]

    printed = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True)

    rows = [row.split("|") for row in printed.splitlines()[2:] if row.startswith("|")]
    figures = {row[1].strip(): float(row[2].replace(",", "")) for row in rows}
    assert figures[LAG] > 0
    assert (figures.get(STATEMENTS, 0) > 0) == (system == "dibs-postgresql")
