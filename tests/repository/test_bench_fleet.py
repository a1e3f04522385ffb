"""The benchmark of many workers: its sums, its proxy, and runs that are real but tiny."""

import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench.apps.fleet import KINDS
from bench.distance import Distance
from bench.features.fleet import steady_state, table
from bench.fleet import Fleet, Setup
from bench.job import RECORD
from bench.records import Record, Records
from bench.rig import MeasurementFailed
from tests.support.waiting import TIMEOUT, until

SECOND = 10**9
SYSTEMS = [
    pytest.param("dibs-postgresql", marks=pytest.mark.postgres),
    pytest.param("dibs-rabbitmq", marks=pytest.mark.rabbitmq),
]


def test_a_slow_start_and_a_long_tail_do_not_count():
    starts = [0, *range(100, 118), 500]
    runs = [Record(number, start * SECOND, (start + 3) * SECOND, 1) for number, start in enumerate(starts)]

    assert steady_state(runs) == (3.0, 1.0)


def test_each_setup_has_a_column_with_medians_and_ranges():
    found = {
        Setup("a", 30, 4, 5.0, "on", 1): {"rate": [1200.0, 900.0, 1000.0]},
        Setup("a", 3, 40, 0.5, "off", 200): {"rate": [7.0]},
    }

    assert list(table(found)) == [
        "| | a, 30x4, 5 ms | a, 3x40, 0.5 ms, notify=off, 200 queues |",
        "|---|--:|--:|",
        "| rate | 1,000 (900 to 1,200) | 7 (7 to 7) |",
    ]


@pytest.mark.parametrize(("ran", "said"), [([0, 1], "1 of 2 jobs ran"), ([1, 1], "1 of 2"), ([1, 2, 2], "in 3 runs")])
def test_a_lost_or_repeated_job_fails_the_measurement(ran, said, tmp_path, monkeypatch):
    monkeypatch.setattr("bench.fleet.PATIENCE", 0)
    records = Records(tmp_path / "records")
    records.path.write_bytes(b"".join(RECORD.pack(number, 1, 2, 1) for number in ran))
    fleet = Fleet(None, SimpleNamespace(records=records), None, "", None)

    with pytest.raises(MeasurementFailed, match=said):
        fleet.runs([1, 2])


@pytest.fixture
def line(monkeypatch):
    """A client and its server with the proxy between them, whose clock stands still."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("bench.distance.time", clock)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        closing(Distance(f"tcp://127.0.0.1:{listener.getsockname()[1]}", 0.01)) as distance,
        socket.create_connection(("127.0.0.1", int(distance.url.rpartition(":")[2])), TIMEOUT) as client,
        listener.accept()[0] as server,
    ):
        server.settimeout(TIMEOUT)
        yield SimpleNamespace(clock=clock, distance=distance, client=client, server=server)


def test_answers_travel_together_and_arrive_before_the_end_of_the_connection(line):
    line.server.sendall(b"first ")
    until(lambda: len(line.distance._travelling) == 1)
    line.server.sendall(b"second")
    line.server.close()
    until(lambda: len(line.distance._travelling) == 3)

    line.clock.now = 0.01

    assert b"".join(iter(lambda: line.client.recv(99), b"")) == b"first second"


def test_a_client_that_leaves_ends_its_connection_to_the_server(line):
    line.client.sendall(b"?")
    assert (line.server.recv(99), line.distance.connections) == (b"?", 1)

    line.client.close()

    assert (line.server.recv(99), line.distance.connections) == (b"", 0)


def measure(scenario, system):
    command = [sys.executable, "-m", "bench.features.fleet", scenario, "--systems", system, "--fleets", "2x2"]
    command += ["--job-seconds", "0.05", "--jobs", "12", "--seconds", "0.2", "--rounds", "1"]
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True)
    rows = [row.split("|") for row in printed.splitlines()[2:]]
    return {row[1].strip(): int(row[2].split()[0].replace(",", "")) for row in rows}


@pytest.mark.parametrize("system", SYSTEMS)
def test_a_fleet_drains_each_kind_of_backlog(system):
    figures = measure("backlog", system)

    assert all(0 < figures[f"{kind}: slots at work, %"] <= 100 for kind in KINDS)


@pytest.mark.postgres
def test_a_stream_reaches_the_workers_through_the_proxy():
    assert measure("stream", "dibs-postgresql")["connections of a worker"] == 1


@pytest.mark.postgres
def test_producers_enqueue_with_and_without_keys():
    figures = measure("enqueue", "dibs-postgresql")

    assert [calls > 0 for calls in figures.values()] == [True] * 6
