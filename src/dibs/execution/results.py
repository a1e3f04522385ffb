"""Ends a job whose function has returned. It is done only if its work has run and its result is stored."""

import inspect
from typing import Any

from dibs.errors import BadArguments
from dibs.execution.unfinished_work import is_unevaluated
from dibs.functions.places import Place
from dibs.model.codec import PREPARED_CALL, SCALARS, HasPlaceholder, Unwritten
from dibs.model.flows import is_result_needed
from dibs.model.headers import FLOW, NEEDED
from dibs.model.keys import KEYS, read_keys
from dibs.model.message import Message
from dibs.model.options import Policy
from dibs.model.serialization.conversions import is_prepared
from dibs.model.stored_values import join
from dibs.outcome import Dead, Done, Run, bury_result, clip_error, done_with
from dibs.values.plain_json import Encode
lazy from dibs.model.serialization.value_paths import walk

_OF_CONSUMER = Place(Any, "The result of the consumer", "result")


def end_with(
    result: Any, place: Place | None, message: Message, policy: Policy, run: Run, *, has_ledger: bool
) -> Done | Dead | None:
    """Return the outcome, or None if the result has placeholders. `place` is None for a consumer."""
    headers = message.headers
    is_needed = is_result_needed(message) and (has_ledger or bool(headers.get(NEEDED)))
    # A flow takes the result of a unique job into which one of its calls was merged.
    is_input = FLOW in headers or (KEYS in headers and (keys := read_keys(headers)) is not None and bool(keys.unique))
    outcome: Done | Dead = Done(None, None, run)
    # A job that is older than its task's `private=True` still keeps its result.
    if is_needed or is_input or (message.is_private and message.keep > 0) or result is None or type(result) is int:
        try:
            stored = join(*(place or _OF_CONSUMER).write_result(result, is_input=is_input))
        except HasPlaceholder:
            return None
        except BadArguments as error:
            outcome = bury_result(str(error).partition(": ")[2], run)
        else:
            if isinstance(outcome := done_with(stored, policy.max_result_bytes, run), Done):
                return outcome
    parts = [] if type(result) in SCALARS else list(walk(result, skips=SCALARS))
    if problem := _describe_unfinished(parts):
        return Dead("failed", clip_error(problem), run=run)
    if any(issubclass(type(part), Unwritten) for part in parts):
        return None
    return outcome if is_needed else Done(None, None, run)


def write_around(place: Place, result: Any, encode: Encode) -> bytes:
    """Return a result with placeholders as it is stored, or raise a `BadArguments` that causes no retry."""
    try:
        return join(*place.write_result(result, encode))
    except BadArguments as error:
        error._is_final = True  # noqa: SLF001 -- not part of the public interface
        raise


def _describe_unfinished(parts: list[Any]) -> str:
    """Describe the first work in a result that has not run. A function inside an object is only one of its values."""
    for part in parts:
        if is_prepared(part):
            return f"The task returned work that never ran: {PREPARED_CALL}."
        if (
            not issubclass(type(part), Unwritten)
            and (part is parts[0] or not callable(part))
            and is_unevaluated(part)
        ):
            if inspect.iscoroutine(part):
                part.close()
            return (
                f"The task returned work that has not run: a {type(part).__name__}. Finish it inside the task, as "
                "with list(), await or .result()."
            )
    return ""
