"""An executor's stage: starting, ready, worn, retired or stopped. It uses no process."""

import logging

log = logging.getLogger("dibs.worker")


class Lifecycle:
    """The stages that one executor has reached. Only a quarantine and draining can end again."""

    def __init__(self, pid: int) -> None:
        """`pid` names the executor in the log."""
        self._pid = pid
        self.is_ready = False
        #: Whether it reported that it could not import the app.
        self.is_refused = False
        #: Whether it is reserved for suspects. It then runs one at a time, and no other jobs.
        self.is_quarantine = False
        #: Whether it gets no more jobs until it is empty, because a suspect needs it.
        self.is_draining = False
        #: Whether it is retired: it gets no more jobs, and is stopped when its current jobs have ended.
        self.is_retired = False
        #: Whether `Stop` was sent to it.
        self.is_stopped = False
        #: The reason why it must be replaced, or "" if there is none.
        self.worn_by = ""

    def mark_ready(self) -> None:
        """Record that it has imported the app and run its start hooks."""
        self.is_ready = True

    def mark_refused(self) -> None:
        """Record that it could not import the app."""
        self.is_refused = True

    def set_quarantine(self, *, is_on: bool) -> None:
        """Reserve it for suspects, or end the reservation."""
        self.is_quarantine, self.is_draining = is_on, False

    def set_draining(self, *, is_on: bool) -> None:
        """Let it become empty for a suspect, or give it jobs again."""
        self.is_draining = is_on

    def wear_out(self, cause: str) -> None:
        """Ask for a replacement. It keeps working until the replacement is ready."""
        if not self.worn_by and not self.is_retired:
            self.worn_by = cause
            log.info("executor will be replaced pid=%d cause=%s", self._pid, cause)

    def retire_at_limit(self, cause: str) -> None:
        """Ask for a replacement, and accept no more jobs."""
        self.wear_out(cause)
        self.retire()

    def retire(self) -> None:
        """Accept no more jobs."""
        self.is_retired = True

    def mark_stopped(self) -> None:
        """Record that it was asked to exit."""
        self.is_stopped = True
