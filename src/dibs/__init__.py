"""dibs: a work queue for Python that keeps its promises.

PYTEST_DONT_REWRITE: without this marker, pytest warns if dibs was imported before its plugin is loaded.
"""

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
from dibs.client.schedules import Schedules
from dibs.control import Control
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
from dibs.ledger.snapshot import WorkerInfo
from dibs.limit import Limit, Unique
from dibs.model.backoff import Backoff
from dibs.model.deaths import DeadJob
from dibs.model.message import Message
from dibs.model.options import TaskOptions
from dibs.model.pauses import PausedTask
from dibs.outcome import (
    Bury,
    Cancelled,
    Dead,
    DeadLetter,
    Done,
    FannedOut,
    JobCancelled,
    JobTimeout,
    Outcome,
    Released,
    Retry,
    RetryIn,
    Run,
)
from dibs.schedules.info import ScheduleInfo, TickInfo
from dibs.schedules.rules import Cron, Every
from dibs.task import Task
from dibs.version import VERSION as _VERSION

__version__ = _VERSION

__all__ = [
    "AccessRefused",
    "AppNotFound",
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
    "Every",
    "FannedOut",
    "HandoverUncertain",
    "Header",
    "Job",
    "JobCall",
    "JobCancelled",
    "JobExists",
    "JobFailed",
    "JobInfo",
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
    "StoreGone",
    "StoreUnusable",
    "Task",
    "TaskOptions",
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
