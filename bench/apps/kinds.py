"""dibs with the kinds of jobs that ordinary applications have. `BENCH_KIND` names the kind that a worker runs.

Each kind has an app of its own, because an unused task can change a worker too: an async one starts an event loop.
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from bench import job
from dibs import Backoff, Dibs, Job


@dataclass(frozen=True, slots=True, kw_only=True)
class Variant:
    """How a job differs from the bare one."""

    has_keywords: bool = False
    #: Each job's header has its own value, as with tracing.
    has_header: bool = False
    has_tags: bool = False
    timeout: float | None = None
    is_async: bool = False
    queue: str = "default"


@dataclass(frozen=True, slots=True)
class Kind:
    """A backlog, whose jobs take the variants in turn."""

    title: str
    variants: tuple[Variant, ...] = (Variant(),)
    has_failures: bool = False
    worker_options: tuple[str, ...] = ()

    def fails(self, number: int) -> bool:
        """Tell whether the job with this number fails."""
        return self.has_failures and number % 100 == 50


_PLAIN = {
    "bare": Kind("Bare job"),
    "keywords": Kind("Keywords", (Variant(has_keywords=True),)),
    "header": Kind("Header", (Variant(has_header=True),)),
    "tags": Kind("Tags", (Variant(has_tags=True),)),
    "timeout": Kind("Time limit", (Variant(timeout=600),)),
    "header-timeout": Kind("Header and time limit", (Variant(has_header=True, timeout=600),)),
    "queues": Kind("Three queues", (Variant(), Variant(queue="second"), Variant(queue="third"))),
}
_ALL_PLAIN = tuple(dict.fromkeys(variant for kind in _PLAIN.values() for variant in kind.variants))
KINDS = _PLAIN | {
    "failures": Kind("One failure in a hundred", has_failures=True),
    "mixed": Kind("All of these in one backlog", _ALL_PLAIN, has_failures=True),
    "async": Kind("Async task", (Variant(is_async=True),)),
    "metrics": Kind("`--metrics`", worker_options=("--metrics", "0")),
}
#: A failed job's retry is due after the drain.
_BACKOFF = Backoff(first=3600, limit=3600)


def make_app(kind: Kind, url: str | None = None, namespace: str = "") -> Dibs:
    """Return an app with a task for each variant."""

    def run_or_fail(number: int) -> int:
        job.run(number)
        if kind.fails(number):
            raise ValueError(number)
        return number

    made, plain = Dibs(url, namespace=namespace), run_or_fail if kind.has_failures else job.run
    for index, variant in enumerate(kind.variants):
        tags = "number" if variant.has_tags else ()
        declare = made.task(
            name=f"run{index}", queue=variant.queue, tags=tags, timeout=variant.timeout, backoff=_BACKOFF
        )
        declare(job.arun if variant.is_async else plain)
    return made


def enqueue(producer: Dibs, kind: Kind, numbers: range) -> list[Job[Any]]:
    """Enqueue a job for each number."""

    def calls() -> Iterator[Any]:
        for number in numbers:
            index = number % len(kind.variants)
            task, variant = producer.tasks[f"run{index}"], kind.variants[index]
            if variant.has_header:
                task = task.using(headers={"traceparent": f"00-{number:032x}-{number:016x}-01"})
            yield task.prepare(number=number) if variant.has_keywords else task.prepare(number)

    return producer.enqueue_many(calls())


if "BENCH_KIND" in os.environ:
    app = make_app(KINDS[os.environ["BENCH_KIND"]])
