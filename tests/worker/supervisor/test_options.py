"""How a worker is to run."""

from typing import Any

import pytest

from dibs.errors import BadOption
from dibs.system.cpus import usable_cpus
from dibs.worker.options import WorkerOptions


@pytest.mark.parametrize(
    ("option", "said"),
    [
        ({"slots": 0}, "-c 0"),
        ({"slots": -1}, "-c -1"),
        ({"processes": 0}, "-p 0"),
        ({"max_processes": 0}, "--max-processes 0"),
        ({"processes": 2, "max_processes": 1}, "-p 2 is more than --max-processes 1"),
        ({"grace": -1.0}, "--grace -1.0"),
        ({"grace": float("inf")}, "--grace inf"),
        ({"grace": float("nan")}, "--grace nan"),
        ({"max_idle": 0.0}, "--max-idle 0"),
        ({"max_idle": -1.0}, "--max-idle -1"),
        ({"max_idle": float("nan")}, "--max-idle nan"),
        ({"max_idle": 5.0, "is_burst": True}, "--max-idle cannot be combined with --burst"),
        ({"excluded_queues": ("a",), "queues": ("b",)}, "--exclude-queue cannot be combined with -q"),
        ({"max_jobs": 2**64}, "--max-jobs 18446744073709551616"),
        ({"max_memory": 2**64}, "--max-memory 18446744073709551616"),
    ],
    ids=str,
)
def test_an_option_out_of_bounds_is_named_as_it_was_typed(option: dict[str, Any], said: str) -> None:
    with pytest.raises(BadOption) as caught:
        WorkerOptions(app="shop:app", **option)

    assert said in str(caught.value)


def test_the_number_of_executors_is_what_was_said_else_the_usable_cpus() -> None:
    assert WorkerOptions(app="shop:app", processes=7).executors == 7
    assert WorkerOptions(app="shop:app").executors == usable_cpus()
    assert [WorkerOptions(app="a", max_processes=most).executors for most in (1, 9999)] == [1, usable_cpus()]
    assert WorkerOptions(app="shop:app", grace=0).grace == 0
