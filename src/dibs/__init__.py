"""dibs: a work queue for Python that keeps its promises.

PYTEST_DONT_REWRITE: without this marker, pytest warns if dibs was imported before its plugin is loaded.
"""

import typing

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
from dibs.checkpoint import Checkpoint
from dibs.current import CurrentJob, current_job
from dibs.errors import (
    AccessRefused,
    AppNotFound,
    BadArguments,
    BadName,
    BadOption,
    BadTask,
    BadURL,
    BrokerBusy,
    BrokerError,
    BrokerUnavailable,
    DibsError,
    HandoverUncertain,
    JobExists,
    JobFailed,
    LedgerUnavailable,
    MessageTooLarge,
    QueueMismatch,
    ReceiptLost,
    ResultCancelled,
    ResultError,
    ResultNotKept,
    ResultPending,
    SecretError,
    StoreGone,
    StoreUnusable,
    UnknownJob,
    UnknownQueue,
    UnknownSchedule,
    UnknownTask,
    UsageError,
)
from dibs.execution.hooks import JobCall
from dibs.header import Header
from dibs.job import Ended, Job, Prepared
from dibs.ledger.job_info import JobInfo, Page, Progress, RunInfo
from dibs.ledger.job_info import StepInfo as StepInfo
from dibs.ledger.snapshot import WorkerInfo
from dibs.limit import Limit, Unique
from dibs.model.backoff import Backoff
from dibs.model.deaths import DeadJob
from dibs.model.message import Message
from dibs.model.options import TaskOptions
from dibs.model.selection import Prefix as Prefix
from dibs.outcome import (
    Bury,
    Cancelled,
    Dead,
    DeadLetter,
    Done,
    FannedOut,
    JobCancelled,
    JobInterrupted,
    JobTimeout,
    Outcome,
    Released,
    Retry,
    RetryIn,
    Run,
    Snooze,
)
from dibs.schedules.rules import Cron, Every
from dibs.task import Task
from dibs.version import VERSION as _VERSION

#: The modules of the names that an enqueue does not need. They are imported at first use.
_LAZY = {
    "AuditRecord": "ledger.audit",
    "Chunk": "stream",
    "Control": "control",
    "ErrorGroup": "ledger.error_report",
    "ErrorReport": "ledger.error_report",
    "FlowBox": "ledger.flow_info",
    "FlowInfo": "ledger.flow_info",
    "Forecast": "ledger.forecast",
    "JobStack": "ledger.stack",
    "PausedTask": "model.pauses",
    "Release": "ledger.releases",
    "ScheduleInfo": "schedules.info",
    "Schedules": "operations.schedules",
    "Secret": "secret",
    "StackFrame": "ledger.stack",
    "Stream": "stream",
    "TaskReport": "ledger.task_sums",
    "TaskStats": "ledger.task_sums",
    "TickInfo": "schedules.info",
    "step": "steps",
}
#: Submodules that a program can use after a bare `import dibs`. `control` and `operations.schedules` load them all.
_LAZY_MODULES = ("control", "operations")

if typing.TYPE_CHECKING:
    from dibs.control import Control
    from dibs.ledger.audit import AuditRecord
    from dibs.ledger.error_report import ErrorGroup, ErrorReport
    from dibs.ledger.flow_info import FlowBox, FlowInfo
    from dibs.ledger.forecast import Forecast
    from dibs.ledger.releases import Release
    from dibs.ledger.stack import JobStack, StackFrame
    from dibs.ledger.task_sums import TaskReport, TaskStats
    from dibs.model.pauses import PausedTask
    from dibs.operations.schedules import Schedules
    from dibs.schedules.info import ScheduleInfo, TickInfo
    from dibs.secret import Secret as Secret
    from dibs.steps import step as step
    from dibs.stream import Chunk as Chunk
    from dibs.stream import Stream as Stream
else:  # a type checker that saw `__getattr__` would accept every misspelled name

    def __getattr__(name: str) -> object:
        if name in _LAZY_MODULES:
            __import__("dibs.control")
            __import__("dibs.operations.schedules")
            return globals()[name]
        if name not in _LAZY:
            raise AttributeError(f"module 'dibs' has no attribute {name!r}")
        return getattr(__import__(f"dibs.{_LAZY[name]}", fromlist=[name]), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *_LAZY})


__version__ = _VERSION

# `Secret`, `Stream`, `Chunk`, `Prefix`, `StepInfo` and `step` are public too, but `import *` must not replace a
# program's own.
__all__ = [
    "AccessRefused",
    "AppNotFound",
    "AuditRecord",
    "Backoff",
    "BadArguments",
    "BadName",
    "BadOption",
    "BadTask",
    "BadURL",
    "BrokerBusy",
    "BrokerError",
    "BrokerUnavailable",
    "Bury",
    "Cancelled",
    "Checkpoint",
    "Control",
    "Cron",
    "CurrentJob",
    "Dead",
    "DeadJob",
    "DeadLetter",
    "Dibs",
    "DibsError",
    "Done",
    "Ended",
    "ErrorGroup",
    "ErrorReport",
    "Every",
    "FannedOut",
    "FlowBox",
    "FlowInfo",
    "Forecast",
    "HandoverUncertain",
    "Header",
    "Job",
    "JobCall",
    "JobCancelled",
    "JobExists",
    "JobFailed",
    "JobInfo",
    "JobInterrupted",
    "JobStack",
    "JobTimeout",
    "LedgerUnavailable",
    "Limit",
    "Message",
    "MessageTooLarge",
    "Outcome",
    "Page",
    "PausedTask",
    "Prepared",
    "Progress",
    "QueueInfo",
    "QueueMismatch",
    "ReceiptLost",
    "Release",
    "Released",
    "ResultCancelled",
    "ResultError",
    "ResultNotKept",
    "ResultPending",
    "Retry",
    "RetryIn",
    "Run",
    "RunInfo",
    "ScheduleInfo",
    "Schedules",
    "SecretError",
    "Snooze",
    "StackFrame",
    "StoreGone",
    "StoreUnusable",
    "Task",
    "TaskOptions",
    "TaskReport",
    "TaskStats",
    "TickInfo",
    "Unique",
    "UnknownJob",
    "UnknownQueue",
    "UnknownSchedule",
    "UnknownTask",
    "UsageError",
    "WorkerInfo",
    "current_job",
]
