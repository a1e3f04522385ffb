"""A task that treats `JobInterrupted` in each way that a user's task might."""

from dibs import Checkpoint, JobInterrupted

HANDLINGS = ["propagate", "group", "replace", "swallow"]


def save_once(handling, *, last: Checkpoint[int] = Checkpoint(0)):
    try:
        last.save(1)
    except JobInterrupted as error:
        if handling == "propagate":
            raise
        if handling == "group":
            raise BaseExceptionGroup("all", [error]) from None
        if handling == "replace":
            raise RuntimeError("the import was stopped") from error
