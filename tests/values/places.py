"""Sends a value through each place where values travel, by the public API, and tells whether it is the same."""

import dataclasses
import datetime as dt
import enum
from collections import OrderedDict, deque
from typing import Any

import attrs
import msgspec
import pydantic

from dibs import BadArguments, Checkpoint, JobFailed, ResultNotKept, Snooze, Stream, step

#: An enqueue raises the first of these. `result()` raises the others.
REFUSALS = (BadArguments, JobFailed, ResultNotKept)


def declare(app, function, returns=Any, **hints):
    """Return a task with these annotations, which is not retried."""
    function.__annotations__ = {**hints, "return": returns}
    return app.task(name=f"task{len(app.tasks)}", retries=0)(function)


def finish(app, job):
    app.drain()
    return job.result(timeout=0)


def giving(app, hint, value):
    return declare(app, lambda: value, hint)


def as_argument(app, hint, value):
    """Like the other places, return a list with the value as each of its readers has got it."""

    def take(value):
        arrived.append(value)

    arrived = []
    finish(app, declare(app, take, value=hint).enqueue(value))
    return arrived


def as_result(app, hint, value):
    return [finish(app, giving(app, hint, value).enqueue())]


def as_input(app, hint, value):
    return as_argument(app, hint, giving(app, hint, value).prepare().output)


def as_unannotated_input(app, hint, value):
    return as_argument(app, Any, giving(app, hint, value).prepare().output)


def as_input_beside_a_literal(app, hint, value):
    return as_argument(app, list[hint], [value, giving(app, hint, value).prepare().output])[0]


def as_checkpoint(app, hint, value):
    def save(*, saved=Checkpoint(None)):
        runs.append(saved.value)
        if len(runs) == 1:
            saved.save(value)
            raise Snooze(0)

    runs = []
    finish(app, declare(app, save, saved=Checkpoint[hint]).enqueue())
    return [runs[1]]


def as_step_result(app, hint, value):
    @step
    def load() -> hint:
        return unpaid.pop()

    def work():
        runs.append(load())
        if len(runs) == 1:
            raise Snooze(0)

    runs, unpaid = [], [value]
    finish(app, declare(app, work).enqueue())
    return [runs[0], runs[1]]


def as_item(app, hint, value):
    stream = Stream[hint]("values")
    job = declare(app, lambda: stream.write(value)).enqueue()
    finish(app, job)
    (item,) = (item for chunk in job.stream(stream) for item in chunk.items)
    return [item]


#: These places know the annotation on both sides.
PLACES = (as_argument, as_result, as_input, as_input_beside_a_literal, as_checkpoint, as_step_result, as_item)


def exactly(value):
    """Return a form that is equal only for the same content, types, zones and set fields. It uses nothing of dibs.

    As the manual says, a model's type arguments and undeclared private attributes do not count.
    """
    kind = type(value)
    if isinstance(value, pydantic.BaseModel):
        fields = {name: part for name, part in vars(value).items() if name[0] != "_"}  # such as `_request_id`
        state = fields, value.model_extra or {}, value.model_fields_set, value.__pydantic_private__ or {}
        return kind.__pydantic_generic_metadata__["origin"] or kind, exactly(state)
    if isinstance(value, msgspec.Struct):
        return kind, exactly(msgspec.structs.astuple(value))
    if dataclasses.is_dataclass(value) or attrs.has(kind):
        fields = attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(value)
        return kind, exactly(
            {each.name: getattr(value, each.name) for each in fields} | getattr(value, "__dict__", {})
        )
    if isinstance(value, dict | frozendict):
        entries = (tuple if kind is OrderedDict else frozenset)(map(exactly, value.items()))
        return kind, getattr(value, "default_factory", None), entries
    if isinstance(value, set | frozenset):
        return kind, frozenset(map(exactly, value))
    if isinstance(value, list | tuple | deque):
        return kind, getattr(value, "maxlen", None), tuple(map(exactly, value))
    if isinstance(value, dt.datetime | dt.time):
        zone = getattr(value.tzinfo, "key", None)
        return kind, value.isoformat(), zone, value.fold if zone or value.tzinfo is None else None
    return kind, value if isinstance(value, enum.Enum) else repr(value)
