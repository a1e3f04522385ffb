"""The messages between a supervisor and an executor, and their encoding on the socket.

A frame is a four-byte big-endian length, followed by a msgpack value. Jobs travel in batches: `Starts` on the way
there, and `Reports` on the way back.
"""

import struct
from collections.abc import Iterable

import msgspec

from dibs.brokers.batches import Columns
from dibs.brokers.contract import Queue
from dibs.client.gating import Gating
from dibs.execution.outcome_log import LogEntry
from dibs.ledger.job_info import Note
from dibs.ledger.stack import StackFrame
from dibs.model.deaths import DeathHandler
from dibs.model.keys import Declared
from dibs.model.message import Message
from dibs.outcome import Outcome, Reason
from dibs.schedules.task_catalog import DerivedOptions, TaskEntry

_LENGTH = struct.Struct(">I")
_NO_LENGTH = bytes(4)
#: The maximum frame size in bytes: the largest body that a broker accepts, plus a margin. Any four printable
#: characters decode to a larger length, so a task that prints to the wrong descriptor is detected.
_LONGEST = 513 * 1024 * 1024


class Setup(msgspec.Struct, frozen=True, tag=0, array_like=True):
    """The first frame to a new executor: the app to import and the number of slots."""

    #: `module:app`.
    app: str
    #: The broker's URL, if the command line gave one. It is sent in a frame because it may contain a password, and
    #: every user of the machine can read a process's arguments.
    url: str | None
    #: The number of jobs that run concurrently.
    slots: int
    #: Whether the log is written as JSON.
    logs_json: bool = False
    #: See `WorkerOptions`.
    path: tuple[bytes, ...] = ()
    imports: tuple[str, ...] = ()
    max_memory: int | None = None
    #: Whether the last descriptor before this frame is for a `Mirror`.
    has_mirror: bool = False
    #: When the worker started, in ms since 1970.
    started: int | None = None

    __repr__ = object.__repr__  # hides the URL


class Start(msgspec.Struct, frozen=True, gc=False):
    """One job of `Starts`."""

    #: The supervisor's number for this run, which the reply repeats.
    number: int
    #: The permit that this job needs. See `executor/ipc.py`.
    epoch: int
    message: Message


class Starts(msgspec.Struct, frozen=True, tag=22, array_like=True, gc=False):
    """To an executor: run these jobs, whose runs have consecutive numbers."""

    first: int
    epoch: int
    #: The jobs are in one of these two.
    messages: list[Message]
    columns: Columns | None = None
    #: Whether reports may wait for a batch from now on. The supervisor then reads the `Mirror` if none comes.
    may_hold: bool = False


class Keep(msgspec.Struct, frozen=True, tag=2, array_like=True):
    """To an executor: keep the attached descriptors open until exit."""


class Stop(msgspec.Struct, frozen=True, tag=3, array_like=True):
    """To an executor: no more jobs will follow. Run the stop hooks and exit."""


class InterruptAtCheckpoint(msgspec.Struct, frozen=True, tag=14, array_like=True):
    """To an executor: the worker is stopping, so each run must end at its next checkpoint or step."""


class Ready(msgspec.Struct, frozen=True, tag=4, array_like=True):
    """From an executor: the app is imported and the start hooks have run."""

    #: The URL of the app's broker, including its password.
    url: str
    namespace: str
    #: Whether the app may declare queues.
    may_declare: bool
    #: Every queue that the app names.
    queues: list[Queue]
    #: The names of the app's tasks.
    tasks: list[str]
    on_dead: list[DeathHandler] = []
    gating: Gating = msgspec.field(default_factory=Gating)
    #: See `Registration.declared`.
    schedules: bytes = b""
    #: See `Hooks.names_in_worker`.
    hooks: list[str] = []
    #: See `Registration.catalog`.
    catalog: bytes = b""
    #: Whether the app has a handler for the logger `dibs.outcomes`.
    logs_outcomes: bool = False
    #: See `Address.setting`.
    setting: str = ""
    unknown_task_limit: float = 3600.0
    #: In seconds. None keeps dead letters for ever.
    keep_dead: float | None = None
    private_tasks: list[str] = []

    __repr__ = object.__repr__  # hides the URL


class StartFailed(msgspec.Struct, frozen=True, tag=5, array_like=True):
    """From an executor: the app cannot be imported, or a start hook failed."""

    #: One line, or a traceback.
    error: str


class Finished(msgspec.Struct, frozen=True, tag=6, array_like=True, gc=False):
    """From an executor: the outcome of a run."""

    number: int
    outcome: Outcome


class Returned(msgspec.Struct, frozen=True, tag=24, array_like=True, gc=False):
    """From an executor, in a backlog: a run is done. These are the values of a `DoneGroup`."""

    number: int
    started: int
    ended: int
    result: bytes
    log: list[str] | None


class StartRequest(msgspec.Struct, frozen=True, tag=15, array_like=True):
    """From an executor: a job with `on_crash="bury"` waits in its slot until its start mark is stored."""

    number: int


class StartAnswer(msgspec.Struct, frozen=True, tag=16, array_like=True):
    """To an executor: the answer to a `StartRequest`."""

    number: int
    #: The outcome to report without calling the task. None if the job may start.
    instead: Outcome | None


class Starting(msgspec.Struct, frozen=True, tag=17, array_like=True):
    """From an executor: after a `StartAnswer`, it calls the task now."""

    number: int


class TimerStarted(msgspec.Struct, frozen=True, tag=7, array_like=True, gc=False):
    """From an executor: a run with a time limit begins. Includes the outcome to use if the run must be killed."""

    number: int
    #: The time limit in seconds.
    timeout: float
    #: Seconds until the retry. None if the job must be buried instead.
    delay: float | None
    #: The dead letter's reason, if the job is buried.
    reason: Reason


#: The frames that an ordinary job causes.
Report = Returned | Finished | TimerStarted


class Reports(msgspec.Struct, frozen=True, tag=23, array_like=True, gc=False):
    """From an executor: the reports that have waited for this batch."""

    #: How many reports its earlier batches had. The supervisor may have read some of these in the `Mirror`.
    first: int
    reports: list[Report]


class Overdue(msgspec.Struct, frozen=True, tag=8, array_like=True):
    """From an executor: a run was interrupted at its time limit or has left work, and that is still running."""

    number: int


class RecycleRequest(msgspec.Struct, frozen=True, tag=9, array_like=True):
    """From an executor: one of its threads was interrupted, so the executor must be replaced."""


class Lost(msgspec.Struct, frozen=True, tag=10, array_like=True):
    """To an executor: the current list of its runs whose jobs the broker has taken back."""

    numbers: list[int]


class CancelRuns(msgspec.Struct, frozen=True, tag=11, array_like=True):
    """To an executor: the current list of its runs that must be cancelled."""

    numbers: list[int]
    #: Those among them that end because of `on_lost="stop"`. Their jobs are not cancelled.
    stopped: list[int] = []


class ProgressFrame(msgspec.Struct, frozen=True, tag=12, array_like=True):
    """From an executor: a run's progress, log or checkpoints."""

    number: int
    note: Note


class SaveRequest(msgspec.Struct, frozen=True, tag=18, array_like=True):
    """From an executor: a run's checkpoints, with a save that waits until they are stored."""

    number: int
    #: Counts the saves of the run.
    serial: int
    header: str


class SaveAnswer(msgspec.Struct, frozen=True, tag=19, array_like=True):
    """To an executor: the saves up to this one are stored."""

    number: int
    #: None if the broker is not available, so that the run must wait no more.
    serial: int | None


class StepRequest(msgspec.Struct, frozen=True, tag=25, array_like=True):
    """From an executor: the next entries of a run's journal, with a step that waits until they are stored."""

    number: int
    #: Counts the requests of the executor.
    ticket: int
    entries: list[bytes]
    #: The job's new header `STEPS`.
    header: str
    #: See `StepNote`.
    is_first: bool


class StepAnswer(msgspec.Struct, frozen=True, tag=26, array_like=True):
    """To an executor: the entries of this request are stored."""

    ticket: int


class Warned(msgspec.Struct, frozen=True, tag=13, array_like=True):
    """From an executor: a warning for the worker's log, which the app's logging configuration cannot hide."""

    #: A sentence with a placeholder for each value.
    text: str
    values: tuple[str, ...]


class OverMemory(msgspec.Struct, frozen=True, tag=20, array_like=True):
    """From an executor: it uses more than `--max-memory`, and takes no further permit."""

    used_bytes: int


class Lingering(msgspec.Struct, frozen=True, tag=21, array_like=True):
    """From an executor: a run has returned, but its leftovers still run. The outcome counts if the executor dies."""

    number: int
    outcome: Outcome


class LogOutcome(msgspec.Struct, frozen=True, tag=30, array_like=True):
    """To an executor: pass this entry to the logger `dibs.outcomes`."""

    number: int
    entry: LogEntry


class OutcomeLogged(msgspec.Struct, frozen=True, tag=31, array_like=True):
    """From an executor: the app's handlers have had this entry."""

    number: int


class Stacks(msgspec.Struct, frozen=True, tag=45, array_like=True):
    """From an executor: the stack of each of its runs, by the run's number, with the outermost frame first."""

    stacks: dict[int, list[StackFrame]]


class LoginSocket(msgspec.Struct, frozen=True, tag=50, array_like=True):
    """From an executor, before `Ready`: its app supplies the broker's login, on the socket that comes with this."""

    #: See `send_socket`.
    shared: bytes


class LoginBegun(msgspec.Struct, frozen=True, tag=51, array_like=True):
    """From an executor, on that socket: the next frame answers this request."""

    number: int


class LoginAnswer(msgspec.Struct, frozen=True, tag=52, array_like=True):
    """From an executor, on that socket: the result of `Address.login`."""

    login: dict[str, str]
    error: str = ""


class Revise(msgspec.Struct, frozen=True, tag=60, array_like=True):
    """To an executor: the arguments of `Runner.revise_waiting`. It needs no slot."""

    number: int
    messages: list[Message]
    missing: list[str]


class Revised(msgspec.Struct, frozen=True, tag=61, array_like=True):
    """From an executor: the jobs of that request that have changed."""

    number: int
    messages: list[Message]


class Superseded(msgspec.Struct, frozen=True, tag=62, array_like=True):
    """To an executor: the current value of `Standing.overruled`."""

    tasks: dict[tuple[str, str], DerivedOptions]


class TasksLoaded(msgspec.Struct, frozen=True, tag=63, array_like=True):
    """From an executor: tasks that the catalog of `Ready` lacks."""

    tasks: dict[str, TaskEntry]
    #: `Gating.extended_limits` of the app by now.
    limits: dict[str, Declared] = {}


Frame = (
    Setup
    | Starts
    | Keep
    | Stop
    | InterruptAtCheckpoint
    | Ready
    | StartFailed
    | Finished
    | Returned
    | StartRequest
    | StartAnswer
    | Starting
    | TimerStarted
    | Reports
    | Overdue
    | RecycleRequest
    | Lost
    | CancelRuns
    | ProgressFrame
    | SaveRequest
    | SaveAnswer
    | StepRequest
    | StepAnswer
    | Warned
    | OverMemory
    | Lingering
    | LogOutcome
    | OutcomeLogged
    | Stacks
    | LoginSocket
    | LoginBegun
    | LoginAnswer
    | Revise
    | Revised
    | Superseded
    | TasksLoaded
)


class FrameReader:
    """Decodes the bytes from a socket into frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._decoder = msgspec.msgpack.Decoder(Frame)

    def feed(self, data: bytes | bytearray) -> list[Frame]:
        """Return the frames that these bytes complete."""
        buffer = self._buffer
        buffer += data
        frames: list[Frame] = []
        start, size = 0, len(buffer)
        while size - start >= 4:
            length = _LENGTH.unpack_from(buffer, start)[0]
            if length > _LONGEST:
                if frames:
                    break
                raise msgspec.DecodeError(f"a frame of {length} bytes")
            end = start + 4 + length
            if end > size:
                break
            try:
                frames.append(self._decoder.decode(buffer[start + 4 : end]))
            except msgspec.DecodeError:
                if not frames:
                    raise
                break  # return the earlier frames; the next call raises
            start = end
        if start:
            del buffer[:start]
        return frames


def pack(frames: Iterable[Frame], packed: bytearray | None = None) -> bytearray:
    """Encode frames, and append them to `packed` or to a new array. Return that array."""
    if packed is None:
        packed = bytearray()
    for frame in frames:
        start = len(packed)
        packed += _NO_LENGTH
        _ENCODER.encode_into(frame, packed, -1)
        _LENGTH.pack_into(packed, start, len(packed) - start - 4)
    return packed


_ENCODER = msgspec.msgpack.Encoder()
