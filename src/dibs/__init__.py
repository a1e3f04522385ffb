"""dibs: a work queue for Python that keeps its promises.

PYTEST_DONT_REWRITE: without this marker, pytest warns if dibs was imported before its plugin is loaded.
"""

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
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
from dibs.task import Task
from dibs.version import VERSION as _VERSION
lazy from dibs.checkpoint import Checkpoint
lazy from dibs.control import Control
lazy from dibs.ledger.audit import AuditRecord
lazy from dibs.ledger.error_report import ErrorGroup, ErrorReport
lazy from dibs.ledger.flow_info import FlowBox, FlowInfo
lazy from dibs.ledger.forecast import Forecast
lazy from dibs.ledger.releases import Release
lazy from dibs.ledger.stack import JobStack, StackFrame
lazy from dibs.ledger.task_sums import TaskReport, TaskStats
lazy from dibs.model.deaths import DeadJob
lazy from dibs.model.pauses import PausedTask
lazy from dibs.operations.schedules import Schedules
lazy from dibs.schedules.info import ScheduleInfo, TickInfo
lazy from dibs.schedules.rules import Cron, Every
lazy from dibs.secret import Secret as Secret
lazy from dibs.steps import step as step
lazy from dibs.stream import Chunk as Chunk
lazy from dibs.stream import Stream as Stream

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
