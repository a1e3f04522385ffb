"""The cost of encoding and checking a value, as a multiple of the bare writing and reading back of its JSON.

python -m bench.features.values [--rounds 7]

It measures processor time without a broker. The rounds alternate between the candidates, and the best one counts.
"""

import argparse
import datetime as dt
import time
import warnings
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import msgspec
import pydantic

from dibs import BadArguments, Dibs


class Line(pydantic.BaseModel):
    """A model whose `note` may be unset."""

    sku: str
    count: int
    price: float
    note: str | None = None


class Order(pydantic.BaseModel):
    """A small model."""

    id: int
    at: dt.datetime
    lines: list[Line]


class Turn(pydantic.BaseModel):
    """A message of a conversation."""

    role: str
    content: str
    name: str | None = None
    meta: dict[str, Any] = {}


def make_cases() -> dict[str, tuple[Any, Any]]:
    """Return each annotation with its value."""
    lines = [Line(sku=f"sku-{number}", count=number, price=9.5) for number in range(10_000)]
    floats = [number / 7 for number in range(1536)]
    talk = [{"role": "user", "content": f"Message {number}. {'Some words here. ' * 20}"} for number in range(300)]
    rows = [{"id": number, "name": "Ada", "sum": Decimal("9.90")} for number in range(1000)]
    odd = Line(sku="odd", count=0, price=float("nan"))
    return {
        "an int": (int, 7),
        "a small dict": (dict, {"id": 7, "name": "Ada", "tags": ["a", "b"], "ok": True}),
        "a small model": (Order, Order(id=1, at=dt.datetime.now(dt.UTC), lines=lines[:3])),
        "10,000 models": (list[Line], lines),
        "10,000 models, one NaN": (list[Line], [*lines[:5000], odd, *lines[5000:]]),
        "1,536 floats": (list[float | None], [*floats, None]),
        "1,536 floats, one NaN": (list[float], [*floats[:700], float("nan"), *floats[700:]]),
        "300 messages, dicts": (list[dict[str, Any]], talk),
        "300 messages, models": (list[Turn], [Turn.model_validate(each) for each in talk]),
        "1,000 rows with a Decimal": (list[dict[str, Any]], rows),
    }


def make_floor(hint: Any, value: Any) -> Callable[[], object]:
    """Return the bare writing and reading back, by pydantic for models and by msgspec for other values."""
    if hint in (Order, list[Line], list[Turn]):
        adapter = pydantic.TypeAdapter[Any](hint)
        return lambda: adapter.validate_json(adapter.dump_json(value))
    decode = msgspec.json.Decoder(hint).decode
    return lambda: decode(msgspec.json.encode(value))


def measure(calls: list[Callable[[], object]], rounds: int) -> list[float]:
    """Return the microseconds of each call."""
    counts, best = [], [float("inf")] * len(calls)
    for call in calls:
        call()
        start = time.process_time()
        call()
        counts.append(max(1, int(0.02 / (time.process_time() - start))))
    for _ in range(rounds):
        for place, (call, count) in enumerate(zip(calls, counts, strict=True)):
            start = time.process_time()
            for _ in range(count):
                call()
            best[place] = min(best[place], (time.process_time() - start) / count * 1e6)
    return best


def report(name: str, hint: Any, value: Any, floor: Callable[[], object], rounds: int) -> str:
    """Return the line of one case."""

    def work(value: Any) -> None: ...

    work.__annotations__ = {"value": hint}
    signature = Dibs("memory://").task(name="work")(work).signature
    try:
        body = signature.encode((value,), {})
    except BadArguments:
        return f"{name:28} refused"
    bare, write, read = measure(
        [floor, lambda: signature.encode((value,), {}), lambda: signature.decode(body)], rounds
    )
    return f"{name:28}{bare:10,.1f}{write:12,.1f}{write / bare:8.1f}{read:12,.1f}{len(body):12,}"


def main() -> None:
    """Print the table. The floor of a case with a NaN is that of the case before it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    rounds = parser.parse_args().rounds
    warnings.simplefilter("ignore")
    print(f"{'':28}{'floor, µs':>10}{'write, µs':>12}{'ratio':>8}{'read, µs':>12}{'bytes':>12}")
    floors: list[Callable[[], object]] = []
    for name, (hint, value) in make_cases().items():
        floors.append(floors[-1] if "NaN" in name else make_floor(hint, value))
        print(report(name, hint, value, floors[-1], rounds))


if __name__ == "__main__":
    main()
