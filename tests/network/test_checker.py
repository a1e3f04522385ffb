"""The checker finds each kind of fault, and shares no code with dibs."""

from pathlib import Path

import pytest

from tests.network import checker


def history(*lines):
    return "".join(f"{event}\t{job}\t{pid}\t0\n" for event, job, pid in lines)


def runs(*jobs, pid=1):
    return [(event, job, pid) for job in jobs for event in ("start", "end")]


@pytest.mark.parametrize(
    ("lines", "faults"),
    [
        ([("accepted", "plain 1", 0), ("start", "plain 1", 1), ("stop", "plain 1", 1)], ["plain 1 was lost"]),
        (runs("plain 1", "plain 1"), ["plain 1 ran 2 times"]),
        (runs("plain 1", pid=9) + runs("plain 1"), []),
        (runs("ordered 1", pid=9) + runs("ordered 2", "ordered 1"), ["ordered 1 started after 2"]),
        ([("start", "alone 1", 9), *runs("alone 2")], ["alone 2 started beside alone 1"]),
        (runs("alone 1", "alone 2", "ordered 1", "ordered 2"), []),
    ],
)
def test_each_rule_can_fail(lines, faults):
    assert checker.find_faults(history(*lines), may_repeat=[9]) == faults


def test_it_imports_only_the_standard_library():
    lines = Path(checker.__file__).read_text().splitlines()

    assert [line.split()[1] for line in lines if "import " in line] == ["collections", "itertools"]
