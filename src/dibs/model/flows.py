"""How a message says that it belongs to a flow and waits for other jobs, and how it gets their results. No I/O.

Every member has the header and the tag `dibs-flow`. A member that waits has the key `inputs` in its body, so that no
worker of any version can run it. Its placeholders are texts with a random marker, which no user's text can contain.
`release` replaces them, and those for their fixes, without decoding the arguments.
Brokers read bodies only through this module.
"""

import os
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Literal

import msgspec
from msgspec.structs import replace

from dibs.errors import MessageTooLarge
from dibs.model.headers import FLOW, NEEDED, TAGS
from dibs.model.keys import read_keys, with_keys
from dibs.model.message import Message
from dibs.model.stored_values import join, json_of, read_fixes, split
from dibs.outcome import MOST_RESULT_BYTES, Done, describe_excess
lazy from dibs.model.body import Awaited, Body, as_written, read_body, read_runnable
lazy from dibs.model.tracebacks import raised_in

__all__ = [
    "FILLED_BYTES",
    "FIRST_VERSION",
    "FLOW",
    "MOST_BYTES",
    "MOST_JOBS",
    "NO_ROOM",
    "Input",
    "InputEnd",
    "Membership",
    "Stencil",
    "check_count",
    "check_size",
    "death_detail",
    "finish",
    "fix_placeholder",
    "inputs_of",
    "is_result_needed",
    "known_arguments",
    "membership_of",
    "outputs_in",
    "problem_of",
    "readable_body",
    "release",
    "result_of",
    "with_membership",
    "with_problem",
]

#: The version of a member when it is enqueued.
FIRST_VERSION = 1
#: The jobs that one enqueue or fan-out adds to a flow, without the last one: a batch of this size has a callback.
MOST_JOBS = 100_000
#: Those jobs after compression.
MOST_BYTES = 15 * 1024 * 1024
#: The filled-in arguments of one job: the largest result, and room for other arguments.
FILLED_BYTES = MOST_RESULT_BYTES + 512 * 1024
#: Why a job does not get a result that is kept.
NO_ROOM = f"The results that the job needs have over {FILLED_BYTES} bytes together."
#: The characters of an error that reach the jobs that wait.
DETAIL_CHARACTERS = 200

_ADVICE = "Fan out in pages or levels: let a task prepare each part, and return its output."
#: The flags of an input in a body.
_MUST_SUCCEED, _NEEDS_RESULT, _IS_PRIVATE = 1, 2, 4
#: The number of messages that `check_size` compresses at a time.
_CHUNK = 256
_HEADER = re.compile(r"([0-9]{1,15})/([^\x00-\x1f\ud800-\udfff]{1,200})")


class Membership(msgspec.Struct, frozen=True, gc=False):
    """The flow of a job, and the version of the job that a message carries."""

    flow: str
    version: int


class Input(msgspec.Struct, frozen=True, gc=False):
    """A job that another job waits for."""

    job: str
    #: False if any end will do.
    must_succeed: bool
    #: The waiting job has a placeholder for it, so `release` needs its `InputEnd`.
    needs_result: bool


class InputEnd(msgspec.Struct, frozen=True, gc=False):
    """How an input ended."""

    job: str
    status: Literal["done", "dead", "cancelled"]
    #: See `dibs.model.stored_values`. None unless the job is done and its result was kept.
    result: bytes | None = None
    #: Why the result of a done job was not kept, or `death_detail` of a dead one.
    detail: str = ""


class _Unusable(Exception):
    """A job cannot get its arguments."""


class _TooLarge(_Unusable):
    """The results of a job's inputs are too large together."""


class _Ended(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The JSON of `dibs.Ended`."""

    id: str
    status: str
    #: The result as the only item, because None is a result too.
    kept: tuple[msgspec.Raw, ...] = ()
    detail: str = ""


def membership_of(headers: Mapping[str, object]) -> Membership | None:
    """Return the flow in these headers. An invalid header counts as none."""
    header = headers.get(FLOW)
    found = _HEADER.fullmatch(header) if isinstance(header, str) else None
    return None if found is None else Membership(found[2], int(found[1]))


def with_membership(message: Message, flow: str, version: int, *, is_needed: bool = False) -> Message:
    """Return the message with the header and the tag of a flow. Its unique key is marked as a member's."""
    tags = {**message.tags, FLOW: flow} if TAGS in message.headers else {FLOW: flow}
    headers = {**message.headers, FLOW: f"{version}/{flow}", TAGS: tags}
    if is_needed:
        headers[NEEDED] = True
    elif message.keep <= 0:  # a SQL broker keeps each member for some time, whatever its call has said
        headers.setdefault(NEEDED, False)
    message = replace(message, headers=headers)
    keys = read_keys(message.headers)
    return message if keys is None else with_keys(message, keys)


class Stencil:
    """Collects the inputs of one call or result, and writes its placeholders and its body."""

    def __init__(self) -> None:
        self._marker = os.urandom(8).hex()
        self._positions: dict[str, int] = {}
        self._flags: list[int] = []

    def add(self, job: str, *, must_succeed: bool) -> None:
        """Wait for a job without taking its result."""
        self._add(job, _MUST_SUCCEED * must_succeed)

    def placeholder(self, job: str, *, must_succeed: bool, is_private: bool) -> str:
        """Wait for a job, and return the text that stands for its result or, without `must_succeed`, its `Ended`."""
        position = self._add(job, _MUST_SUCCEED * must_succeed | _NEEDS_RESULT | _IS_PRIVATE * is_private)
        return f"{_opening(self._marker)}{'output' if must_succeed else 'ended'}:{position}"

    def write(self, call: bytes, *, result: bytes = b"", delay: int = 0, most_bytes: int = 0) -> bytes:
        """Return the body of a job that waits. `delay` is in ms, and `most_bytes` is the limit of `result`."""
        jobs = list(zip(self._positions, self._flags, strict=True))
        inputs = Awaited(jobs, self._marker, delay, 0 if most_bytes == MOST_RESULT_BYTES else most_bytes)
        own, (json, fixes) = read_runnable(call), map(msgspec.Raw, split(result))
        return Body(own.args, own.kwargs, own.names, own.fixes, json, fixes, inputs).encode()

    def _add(self, job: str, flags: int) -> int:
        position = self._positions.setdefault(job, len(self._flags))
        if position == len(self._flags):
            self._flags.append(0)
        self._flags[position] |= flags
        return position


def fix_placeholder(placeholder: str) -> tuple[str, str]:
    """Return the kind of a placeholder, "output" or "ended", and the placeholder for the fix of its result."""
    opening, kind, position = placeholder.rsplit(":", 2)
    return kind, f"{opening}:{kind}-fix:{position}"


def is_result_needed(message: Message) -> bool:
    """Tell whether a job is a dead letter if its result cannot be stored."""
    return bool(message.headers.get(NEEDED, message.keep > 0 and not message.is_private))


def inputs_of(message: Message) -> list[Input]:
    """Return the jobs that a message waits for, each once. An invalid body has none; its worker reports it."""
    body = _read(message.body, b'"inputs"')
    jobs = [] if body is None or body.inputs is None else body.inputs.jobs
    return [Input(job, bool(flags & _MUST_SUCCEED), bool(flags & _NEEDS_RESULT)) for job, flags in jobs]


def outputs_in(message: Message) -> list[str]:
    """Return the jobs whose `.output` is in the arguments or the result of a message that a `Stencil` has written."""
    body = _read(message.body, b":output:")
    if body is None or (inputs := body.inputs) is None:
        return []
    _, *pieces = message.body.split(f'"{_opening(inputs.marker)}output:'.encode())
    return [inputs.jobs[int(piece[: piece.index(b'"')])][0] for piece in pieces]


def release(message: Message, ends: Iterable[InputEnd], now: int) -> Message:
    """Return a job whose inputs have ended as an ordinary job. A message without inputs is returned unchanged.

    If the arguments become too large, each `.ended` comes without its result, so that a cleanup still runs. If that
    is not enough, or a result is missing, the job gets a problem instead. See `with_problem`.

    Args:
        message: the job as it was enqueued, or as it fanned out.
        ends: at least those of the inputs with `needs_result`, in any order.
        now: in ms since 1970. The job's `delay` counts from here.
    """
    body = _read(message.body, b'"inputs"')
    if body is None or (inputs := body.inputs) is None:
        return message
    due = now + inputs.delay if inputs.delay else message.due
    json, ends = _without_inputs(body), list(ends)
    try:
        with suppress(_TooLarge):
            return replace(message, body=_fill_all(json, inputs, ends), due=due)
        return replace(message, body=_fill_all(json, inputs, ends, is_short=True), due=due)
    except _Unusable as error:
        return with_problem(replace(message, due=due), str(error))


def finish(message: Message, ends: Iterable[InputEnd]) -> Done | None:
    """Return the outcome of a fan-out whose inputs have ended. For any other job, return None without reading `ends`.

    If a result that is needed is missing or too large, this returns None too. After `release`, a worker then checks
    it against the task's present limit, also after a replay.
    """
    body = _read(message.body, b'"result"')
    if body is None or body.inputs is None or not body.result:
        return None
    with suppress(_Unusable):
        result = _fill_all(_result_in(body), body.inputs, ends)
        if not describe_excess(result, body.inputs.most_bytes or MOST_RESULT_BYTES):
            return Done(result)
    return None if is_result_needed(message) else Done()


def with_problem(message: Message, problem: str) -> Message:
    """Return a job that its worker buries with reason `bad-arguments` and this text. Its placeholders stay."""
    call = (read_body(message.body) or Body()).only_call()
    return replace(message, body=replace(call, problem=problem).encode())


def problem_of(message: Message) -> str:
    """Return the text of `with_problem`, or ""."""
    body = _read(message.body, b'"problem"')
    return "" if body is None else body.problem


def _fill_all(json: bytes, inputs: Awaited, ends: Iterable[InputEnd], *, is_short: bool = False) -> bytes:
    first, *pieces = json.split(f'"{_opening(inputs.marker)}'.encode())
    by_job, parts, size = {end.job: end for end in ends}, [first], len(first)
    for piece in pieces:
        if size > FILLED_BYTES:
            break
        name, _, rest = piece.partition(b'"')
        value = _fill(name, inputs, by_job, is_short=is_short)
        parts += value, rest
        size += len(value) + len(rest)
    if size > FILLED_BYTES:
        raise _TooLarge(
            f"With the results of its inputs, the job has over {FILLED_BYTES} bytes. Let the inputs store "
            "large values elsewhere and return their names, or combine the results in several levels."
        )
    return b"".join(parts)


def _fill(name: bytes, inputs: Awaited, ends: dict[str, InputEnd], *, is_short: bool) -> bytes:
    kind, _, position = name.partition(b":")
    if not (position.isdigit() and len(position) < 10) or int(position) >= len(inputs.jobs):
        raise _Unusable("A placeholder in the job's body names no input.")
    job, flags = inputs.jobs[int(position)]
    if (end := ends.get(job)) is None:
        raise _Unusable(f"The end of the input {job} is not known.")
    if flags & _IS_PRIVATE:
        reason = end.detail.partition(":")[0] if end.status == "dead" else "The task is private."
        end = InputEnd(job, end.status, None, reason)
    if is_short and kind.startswith(b"ended") and end.result is not None:
        end = InputEnd(job, end.status, None, NO_ROOM)
    if kind.endswith(b"-fix"):
        fixes = split(end.result or b"")[1]
        return bytes(read_fixes(fixes).untyped if fixes else b"") or b"[]"
    detail = "" if end.result is not None else end.detail[: 2 * DETAIL_CHARACTERS]
    if kind == b"ended":
        kept = () if end.result is None else (msgspec.Raw(json_of(end.result)),)
        return msgspec.json.encode(_Ended(job, end.status, kept, detail))
    if end.result is None:
        raise _Unusable(
            f"The job needs the result of the input {job}, which is {end.status} but has none. {detail}".rstrip()
        )
    return json_of(end.result)


def result_of(message: Message) -> bytes | None:
    """Return the filled-in result of a job that fanned out and was released. Any other message has none."""
    body = _read(message.body, b'"result"')
    return None if body is None or body.inputs is not None else _result_in(body) or None


def known_arguments(message: Message) -> Body:
    """Return the call of a member, with empty JSON for each argument that has a placeholder."""
    body = read_body(as_written(message.body, message.headers)) or Body()
    marker = None if body.inputs is None else _opening(body.inputs.marker).encode()

    def known(value: msgspec.Raw) -> msgspec.Raw:
        return msgspec.Raw() if marker is not None and marker in bytes(value) else value

    kwargs = {name: known(value) for name, value in body.kwargs.items()}
    return Body(list(map(known, body.args)), kwargs, body.names, body.fixes)


def readable_body(body: bytes) -> bytes:
    """Return a body for people: with `<output of ID>` or `<end of ID>` for each placeholder, and without `inputs`."""
    parts = _read(body, b'"inputs"')
    if parts is None or (inputs := parts.inputs) is None:
        return body

    def describe(found: re.Match[bytes]) -> bytes:
        if (position := int(found[2])) >= len(inputs.jobs):
            return found[0]
        return msgspec.json.encode(f"<{'end' if found[1] == b'ended' else 'output'} of {inputs.jobs[position][0]}>")

    placeholder = b'"%b(output|ended):([0-9]{1,9})"' % re.escape(_opening(inputs.marker).encode())
    return re.sub(placeholder, describe, Body(parts.args, parts.kwargs, parts.names, result=parts.result).encode())


def death_detail(reason: str, error: str | None) -> str:
    """Return `InputEnd.detail` of a dead job, as in "failed: KeyError: 'a'". Pass no error for a private job."""
    said = ": ".join(part for part in map(str.strip, raised_in(error or "")) if part)
    return f"{reason}: {said[:DETAIL_CHARACTERS]}" if said else reason


def check_count(count: int) -> None:
    """Raise `MessageTooLarge` if one enqueue or fan-out cannot add so many jobs to a flow."""
    if count > MOST_JOBS + 1:
        raise MessageTooLarge(f"The flow has more than {MOST_JOBS:,} jobs before its last one. {_ADVICE}")


def check_size(messages: Sequence[Message], most_bytes: int = MOST_BYTES) -> None:
    """Raise `MessageTooLarge` if the new members of a flow are too many, or too large after compression."""
    check_count(len(messages))
    chunks = [msgspec.msgpack.encode(messages[start : start + _CHUNK]) for start in range(0, len(messages), _CHUNK)]
    if sum(map(len, chunks)) <= most_bytes:
        return
    compressor, size = zlib.compressobj(1), 0
    for chunk in chunks:
        for start in range(0, len(chunk), 1 << 20):
            if size <= most_bytes:
                size += len(compressor.compress(chunk[start : start + (1 << 20)]))
    if size + len(compressor.flush()) > most_bytes:
        raise MessageTooLarge(
            f"The flow's {len(messages):,} jobs have over {most_bytes} bytes after compression. Pass ids instead of "
            f"large values. {_ADVICE}"
        )


def _without_inputs(body: Body) -> bytes:
    return replace(body, inputs=None, problem="").encode()


def _result_in(body: Body) -> bytes:
    return join(bytes(body.result), bytes(body.result_fixes))


def _opening(marker: str) -> str:
    """Return the text with which the placeholders of one body begin."""
    return f"dibs-input:{marker}:"


def _read(body: bytes, key: bytes) -> Body | None:
    """Return the parts of a body that may have this key."""
    return None if body.find(key) < 0 else read_body(body)
