"""Writes the text that is stored of an exception, so that `dibs.model.tracebacks` can read its classes from it."""

import traceback

from dibs.model.tracebacks import CLASS_LINE, cause_class, frames_in, last_class, with_cause_class
from dibs.outcome import Retry, clip_error


def describe(error: BaseException) -> str:
    """Return the traceback from the task's own frame on."""
    trace = error.__traceback__
    while trace is not None and "__tracebackhide__" in trace.tb_frame.f_code.co_varnames:
        trace = trace.tb_next
    whole = "".join(traceback.format_exception(type(error), error, trace))
    text, cause = _clip(whole, type(error)), _cause_of(error)
    if cause is None or cause_class(text) == class_path(type(cause)):
        return text
    named = _clip(with_cause_class(whole, class_path(type(cause))), type(error))
    # One more line can move the cut, and the frames decide the id of the error's group.
    return named if frames_in(named) == frames_in(text) else text


def original_error(error: BaseException) -> BaseException:
    """Return the `error` of `raise Retry from error`, and any other exception itself."""
    retry = _first_retry(error) if type(error) is Retry else None
    return error if retry is None or retry.__cause__ is None else retry.__cause__


def class_path(kind: type) -> str:
    """Return the full path of a class, as in `builtins.ValueError`."""
    return f"{kind.__module__}.{kind.__qualname__}"


def _clip(whole: str, kind: type) -> str:
    text, path = clip_error(whole), class_path(kind)
    return text if last_class(text) == path else clip_error(f"{whole.rstrip()}{CLASS_LINE}{path}\n")


def _cause_of(error: BaseException) -> BaseException | None:
    """Return the exception that led to a `Retry`."""
    first = _first_retry(error) if isinstance(error, Retry) else None
    return None if first is None else _raised_before(first)


def _first_retry(error: BaseException) -> BaseException | None:
    """Return the `Retry` that followed another kind of exception. A hook may have replaced it."""
    seen = {id(error)}
    while (cause := _raised_before(error)) is not None and id(cause) not in seen:
        if type(cause) is not Retry:
            return error
        seen.add(id(cause))
        error = cause
    return None


def _raised_before(error: BaseException) -> BaseException | None:
    return error.__cause__ if error.__suppress_context__ else error.__context__
