"""Notes for errors whose cause is how an executor runs the code: on a thread, in a loop, or without a terminal.

These errors have no codes, so their words select the note. A note never changes the outcome of a job.
"""

import traceback

from dibs.execution.hooks import add_note

_THREAD_WORDS = ("same thread", "different thread", "main thread", "event loop in thread")
_LOOP_WORDS = ("event loop", "asyncio loop", "async context")
_DEBUGGER = (
    "A worker has no terminal for a debugger. Call the task directly, or run its job with app.drain(). "
    'See "Debugging a task" in the manual.'
)


def explain_debugger(error: BaseException) -> None:
    """Add a note if a debugger has ended the run, because it had no input."""
    modules = [frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)]
    if modules and modules[-1] in ("bdb", "pdb"):
        add_note(error, _DEBUGGER)


def explain_thread(error: BaseException, cause: str) -> None:
    """Add a note if a sync task has failed because it does not run on the main thread."""
    if _mentions(error, _THREAD_WORDS):
        add_note(
            error,
            f"Plain tasks run on threads here, because {cause}. Change that, or create what belongs to one thread, "
            "such as a sqlite3 connection or an event loop, inside the task. To share async connections, make the "
            'task `async def`. See "Threads" in the manual.',
        )


def explain_loop(error: BaseException, cause: str) -> None:
    """Add a note if a start hook has failed because an event loop is running."""
    if _mentions(error, _LOOP_WORDS):
        add_note(
            error,
            f"Start hooks run inside an event loop here, because {cause} is async. Do this work at import, in a "
            "@functools.cache function that the tasks call, or with `await asyncio.to_thread(...)` in an async hook.",
        )


def explain_busy_loop(error: BaseException, cause: str) -> None:
    """Add a note if a sync task may have tried to run the executor's loop."""
    if _mentions(error, ("event loop is already running",)):
        add_note(
            error,
            f"The executor runs the loop that start hooks get, because {cause} is async. Give plain tasks their own "
            "with asyncio.new_event_loop(), or use asyncio.run_coroutine_threadsafe(coroutine, loop).result().",
        )


def _mentions(error: BaseException, phrases: tuple[str, ...]) -> bool:
    text = "".join(traceback.format_exception_only(error))  # unlike `str`, this survives a broken `__str__`
    return any(phrase in text for phrase in phrases)
