"""What type checkers must accept, with the types that they must see. Never run: checked by `tests/types/`."""

import datetime as dt
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Literal, assert_type

import dibs
from dibs import (
    Cancelled,
    Checkpoint,
    Chunk,
    CurrentJob,
    Dead,
    DeadJob,
    Dibs,
    Done,
    Ended,
    FannedOut,
    Header,
    Job,
    JobCall,
    JobInfo,
    Limit,
    Message,
    Prepared,
    Released,
    Retry,
    RetryIn,
    Secret,
    Snooze,
    Stream,
    TaskOptions,
    Unique,
)

app = Dibs("memory://")


@app.task
def resize(path: str, width: int = 800) -> str:
    return f"{path} {width}"


@app.task(queue="mail", retries=5, timeout=30, priority=9)
async def welcome(user_id: int) -> bytes:
    raise Retry(delay=10)


@app.consumer("task_queue", keep=60, private=True)
def print_it(message: Message) -> None:
    assert_type(message.body, bytes)


assert_type(resize("a.png"), str)
assert_type(resize.enqueue("a.png", width=200), Job[str])
assert_type(resize.delay("a.png", width=200), Job[str])
assert_type(resize.apply_async(("a.png",), countdown=5), Job[str])
assert_type(resize.using(delay=60, queue="slow").enqueue("a.png"), Job[str])
assert_type(welcome.enqueue(7), Job[bytes])
assert_type(app.enqueue_many([resize.prepare("a"), resize.prepare("b")]), list[Job[str]])


@app.task(name="typed", keep=dt.timedelta(hours=1), private=True, retry_on=ValueError, bury_on=(KeyError, OSError))
def options_take_one_type_or_several(when: dt.datetime, *rest: int, **others: str) -> list[int]:
    return list(rest)


assert_type(options_take_one_type_or_several.enqueue(dt.datetime.now(dt.UTC), 1, 2, a="b"), Job[list[int]])
assert_type(resize.using(at=dt.datetime.now(dt.UTC), expires=dt.timedelta(hours=1)).prepare("a"), Prepared[str])
assert_type(app.drain(), list[Done | RetryIn | Dead | Cancelled | Released | FannedOut])
job: Job[str] = resize.using(keep=dt.timedelta(days=7)).enqueue("a")
assert_type(job.result(), str)
assert_type(job.result(timeout=5), str)
assert_type(welcome.enqueue(7).result(), bytes)
jobs_of_different_tasks: list[Job[object]] = app.enqueue_many([resize.prepare("a"), welcome.prepare(7)])
assert_type([each.result(1.5) for each in app.enqueue_many([resize.prepare("a")])], list[str])
assert_type(job.status(), Literal["pending", "delayed", "ready", "running", "done", "dead", "cancelled"])
assert_type(job.cancel(), Literal["cancelled", "requested", "over"])
assert_type(job.info(), JobInfo)
assert_type(app.job("id"), Job[Any])
assert_type(app.send("task_queue", {"any": ["json"]}, headers={"tenant": "x"}), str)


@app.on_start
def connect() -> int:
    return 1


assert_type(connect(), int)
print_it(Message(body=b"", queue="task_queue", id="1"))


async def handler() -> None:
    assert_type(await resize.aenqueue("a.png"), Job[str])
    assert_type(await app.aenqueue_many([resize.prepare("a.png")]), list[Job[str]])
    assert_type(await welcome(1), bytes)
    assert_type(await job.aresult(timeout=1), str)
    assert_type(await job.astatus(), Literal["pending", "delayed", "ready", "running", "done", "dead", "cancelled"])
    assert_type(await job.ainfo(), JobInfo)
    assert_type(await job.acancel(), Literal["cancelled", "requested", "over"])


hooked = Dibs(defaults=TaskOptions(timeout=60), find_task=app.tasks.get)


@hooked.around
@contextmanager
def use_tenant(job: CurrentJob) -> Iterator[None]:
    yield


@hooked.on_enqueue
def add_tenant(headers: dict[str, object]) -> None: ...


@hooked.on_enqueue
def note_call(headers: dict[str, object], call: JobCall) -> None: ...


@hooked.on_dead(queue="alerts")
async def alert(dead: DeadJob) -> None: ...


@hooked.task(
    tags=Header("tenant"),
    unique=("customer", Header("tenant")),
    limit=Limit("api", running=1).by("customer", Header("tenant")),
)
def sync(customer: int) -> None: ...


hooked.task(unique=Unique(by=Header("tenant")), tags=["order", Header("tenant")])
hooked.task(unique=())
hooked.task(limit=Limit("github", rate=0.5, per=3600, burst=10), fair=("account", Header("tenant")))
hooked.task(limit=Limit("tokens", rate=900).cost("size").by("account").cost(Header("size")).cost(2.5))
hooked.task(limit=(Limit("tokens", rate=900).cost("size"), Limit("tenants", running=2).by("tenant")))
hooked.task(limit=Limit("books", ordered=True), fair="account")
hooked.task(unique=Unique(by="document", debounce=0.5, max_wait=60))


@hooked.task(tags="order", retries=1)
def invoice(order: int) -> str:
    return str(order)


assert_type(invoice.using(timeout=None, headers={"a": 1}, tags={"b": 2}).enqueue(1), Job[str])


@dataclass
class Report:
    title: str
    words: int


@app.task
def count(path: str) -> int:
    return len(path)


@app.task
async def title(path: str) -> str:
    return path


@app.task
def total(counts: list[int]) -> int:
    return sum(counts)


@app.task
def render(heading: str, *, words: float = 0) -> Report:
    return Report(heading, int(words))


@app.task
def store(report: Report, others: dict[str, int | None]) -> None: ...


@app.task
def finish(parts: list[Ended[int]]) -> int:
    assert_type(parts[0].status, Literal["done", "dead", "cancelled"])
    return sum(part.result() for part in parts)


@app.task
def count_folder(paths: list[str]) -> int:
    return total.prepare([count.prepare(path).output for path in paths]).output


@app.task
def count_each(paths: list[str]) -> list[int]:
    return [count.prepare(path).output for path in paths]


@app.task
def backfill(start: int) -> None:
    return backfill.prepare(start + 1000).output if start < 10_000 else None


words = count.prepare("a")
assert_type(words.id, str)
assert_type(title.prepare("a").output, str)
assert_type(title.prepare("a").ended, Ended[str])
assert_type(total.enqueue([count.prepare(path).output for path in "ab"]), Job[int])
assert_type(finish.enqueue([count.prepare(path).ended for path in "ab"]), Job[int])
total.enqueue(count_each.prepare(["a"]).output)
store.enqueue(render.prepare(title.prepare("a").output, words=words.output).output, {"a": words.output, "b": None})
store.enqueue(Report("a", words.output), {})
count.using(after=[count.prepare(path) for path in "ab"]).enqueue("c")
count.using(after=[words, title.prepare("a").ended]).enqueue("c")
step = None
for page in "abc":
    step = count.using(after=step).prepare(page)


@app.task
def reindex(shop: int, *, last: Checkpoint[int] = Checkpoint(0)) -> int:
    assert_type(last.value, int)
    last.save(last.value + shop)
    return last.value


@app.task
async def read_pages(*, page: Checkpoint[str | None] = Checkpoint(None)) -> None:
    assert_type(page.value, str | None)
    page.save("next")
    page.save(None)
    raise Snooze(dt.timedelta(minutes=1), "the next page is not ready")


assert_type(reindex.enqueue(7), Job[int])
assert_type(reindex(7, last=Checkpoint(500)), int)
assert_type(read_pages.enqueue(), Job[None])

tokens = Stream[str]("tokens")
tokens.write("word")
assert_type(next(reindex.enqueue(7).stream(tokens, after=None)), Chunk[str])
assert_type(reindex.enqueue(7).stream(tokens).sse(), Iterator[bytes])


async def follow(job: Job[int]) -> None:
    async for chunk in await job.astream(Stream[int | None]("counts"), timeout=5):
        assert_type(chunk.items, list[int | None])
    assert_type((await job.astream(tokens)).sse(), AsyncIterator[bytes])


@app.task
def refresh(password: Secret[str], *, saved: Checkpoint[Secret[str] | None] = Checkpoint(None)) -> Secret[int]:
    assert_type(password.value, str)
    saved.save(password)
    return Secret(len(password.value))


assert_type(refresh.enqueue(Secret("a")).result().value, int)
refresh.enqueue(Secret.from_token(Secret("a").token))


@dibs.step
def outline(topic: str) -> list[str]:
    return [topic]


@dibs.step(by=("topic",))
async def draft(client: object, topic: str) -> str:
    return f"{client}{topic}"


async def write_report() -> None:
    assert_type(outline("queues"), list[str])
    assert_type(await draft(object(), topic="queues"), str)
