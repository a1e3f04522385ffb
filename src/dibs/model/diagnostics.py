"""The diagnostics that a broker collects for the checks of `dibs doctor`. Times are ms since 1970."""

from typing import Literal

import msgspec

#: A permission in RabbitMQ.
Right = Literal["configure", "write", "read"]


class FileDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """One of the files of an SQLite database, or their directory."""

    path: str
    #: The owner's user id.
    owner: int
    #: The permission bits.
    mode: int
    #: Whether this process may read and write it.
    is_usable: bool


class WorkerRow(msgspec.Struct, frozen=True, kw_only=True):
    """A worker's row in an SQLite database."""

    id: int
    host: str
    pid: int
    lock: str
    #: The number of jobs that it holds.
    held: int
    #: Its lock file proves neither that it lives nor that it is dead.
    is_unproven: bool
    #: It is stopped (SIGSTOP, a debugger).
    is_stopped: bool


class SqliteDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """The state of an SQLite database and its file system."""

    path: str
    #: The version of the library.
    sqlite: str
    #: Why the file is unusable, if it is. The other fields are then incomplete.
    trouble: str | None = None
    #: The file does not exist; a worker would create it.
    is_missing: bool = False
    #: SQLite says that it is damaged.
    is_damaged: bool = False
    #: The file's schema version (None without tables), and the version that this dibs supports.
    schema: int | None = None
    known_schema: int
    #: The type of the file system; "" if it is unknown.
    filesystem: str = ""
    #: Whether it is a network file system, and whether the URL allows that.
    is_network: bool = False
    is_allowed: bool = False
    free_bytes: int = 0
    size_bytes: int = 0
    #: The part of the WAL that awaits a checkpoint; None if it is unknown.
    wal_backlog_bytes: int | None = None
    #: Processes that read at this moment, which keeps the WAL from being emptied.
    readers: list[int] = []
    #: The process that has had the write lock for a second, and whether it is stopped.
    locked_by: int | None = None
    is_locker_stopped: bool = False
    #: The database first.
    files: list[FileDiagnostics] = []
    run_directory: str
    has_run_directory: bool = True
    workers: list[WorkerRow] = []
    #: The tables and rows, and the indexes, that a partial copy has left out. Each has the SQL that creates it.
    lost_tables: dict[str, str] = {}
    lost_indexes: dict[str, str] = {}
    #: Rows of jobs with an invalid state.
    strange_rows: int = 0
    #: Other programs' tables in the same file.
    other_tables: list[str] = []
    #: Copies of the file that a migration has left.
    copies: list[str] = []
    #: The output of `PRAGMA quick_check`; None if it was not run.
    damage: list[str] | None = None


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """A queue or stream whose arguments differ from those that dibs would declare."""

    name: str
    #: The argument, and both values of it, as the server reports them.
    argument: str
    wanted: str
    found: str
    #: The type for `app.queue` that expects the queue as it is; None: there is none.
    fitting_type: str | None = None


class Denial(msgspec.Struct, frozen=True, kw_only=True):
    """A permission that this user lacks."""

    right: Right
    #: The queue or exchange.
    name: str


class PolicyDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """A policy that applies to one of the queues."""

    name: str
    #: It is an operator policy, which another command clears.
    is_operators: bool = False
    queue: str
    definition: dict[str, str | int]


class ManagementDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """The diagnostics from RabbitMQ's management API."""

    #: The server's clock, against this machine's, in seconds: above 0, it is ahead.
    clock_offset: float | None = None
    policies: list[PolicyDiagnostics] = []
    #: The consumer timeout of each queue in ms. RabbitMQ 4.0 reports it for queues with consumers.
    limits: dict[str, int] = {}
    #: A description of each alarm, with its node.
    alarms: list[str] = []


class RabbitDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a RabbitMQ server."""

    #: As in "3.10.8".
    version: str
    user: str
    virtual_host: str
    #: The prefix of all names: the namespace with its dot, or nothing.
    prefix: str = ""
    #: dibs has never used this namespace.
    is_fresh: bool = False
    #: The server's reason for blocking publishers; None if it does not block them.
    alarm: str | None = None
    #: The queues that are down, silent or exclusive to another connection, each with the error.
    unavailable: dict[str, str] = {}
    differences: list[Difference] = []
    denials: list[Denial] = []
    #: The delay levels that are missing below the highest one that is there.
    missing_levels: list[str] = []
    #: The number of delayed messages whose queue no longer existed.
    lost: int = 0
    #: The ledger's streams that are missing, and those with other arguments.
    missing_streams: list[str] = []
    other_streams: list[Difference] = []
    #: The ledger can be queried.
    has_ledger: bool = False
    #: The missing exchanges for the workers' status requests and replies.
    missing_exchanges: list[str] = []
    #: None if the management API is unavailable.
    management: ManagementDiagnostics | None = None


class SnapshotHolder(msgspec.Struct, frozen=True, kw_only=True):
    """Something in PostgreSQL that keeps vacuum from removing deleted rows."""

    kind: Literal["session", "standby", "slot", "prepared"]
    #: The process id of a session or of a standby's connection, a slot's name, or a prepared transaction's.
    name: str
    #: The role and the application's name, where they are known.
    owner: str = ""
    #: The number of transactions that have begun since.
    transactions: int
    #: None for a slot or a standby, and for another role's session unless this role has `pg_read_all_stats`.
    seconds: float | None = None


class StuckClient(msgspec.Struct, frozen=True, kw_only=True):
    """A session of PostgreSQL that holds locks of dibs while it waits for the rest of a message."""

    pid: int
    #: The role, the application's name and the client's address, where they are known.
    owner: str
    seconds: float


class Defect(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a restore or a copy has broken in a PostgreSQL schema."""

    name: Literal["missing-keys", "missing-defaults", "sequences-behind", "schema-renamed", "jobs-incomplete"]
    what: str
    #: The SQL that repairs it, if any can.
    repair: str = ""


class PostgresDiagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a PostgreSQL server, and of dibs' schema in it."""

    #: The major version, and the oldest that dibs supports.
    version: int
    oldest_version: int
    role: str
    schema_name: str
    #: The schema's version (None if it is missing or unreadable), and the version that this dibs supports.
    schema: int | None
    known_schema: int
    #: Whether dibs has ever been installed in this schema.
    has_tables: bool
    #: The tables, indexes and functions that this dibs would add.
    missing: list[str] = []
    #: Whether the role may add them.
    may_install: bool
    #: The rights that the role lacks, as in "INSERT on dibs_calls".
    denials: list[str] = []
    #: The role may read everything, and write nothing.
    is_reader: bool = False
    #: The tables were copied without the function that every connection calls first.
    lacks_functions: bool = False
    defects: list[Defect] = []
    #: The other schemas of this database in which dibs is installed.
    other_schemas: list[str] = []
    #: The tables whose row-level security applies to the role.
    row_security: list[str] = []
    is_pooled: bool
    is_read_only: bool
    #: The settings among `fsync` and `autovacuum` that are off.
    settings_off: list[str] = []
    #: The server's clock, against this machine's, in seconds: above 0, it is ahead.
    clock_offset: float = 0.0
    #: The oldest first.
    holders: list[SnapshotHolder] = []
    stuck_clients: list[StuckClient] = []


class Unreconciled(msgspec.Struct, frozen=True, kw_only=True):
    """A task whose waiting jobs may not follow its declaration yet. See `dibs.brokers.reconciling`."""

    task: str
    #: The ordered limit that starts no job meanwhile, or "".
    held_limit: str = ""
    #: No pass can reach the jobs, as in RabbitMQ's delay queues. If False, a pass is due or under way.
    is_unreachable: bool = False


class Diagnostics(msgspec.Struct, frozen=True, kw_only=True):
    """All diagnostics of a broker. Collecting them changes nothing."""

    #: Where the broker is, for people.
    location: str
    #: As in `Capabilities.server`.
    server: str
    store: SqliteDiagnostics | None = None
    rabbitmq: RabbitDiagnostics | None = None
    postgres: PostgresDiagnostics | None = None
    unreconciled: list[Unreconciled] = []
    #: The checks that were skipped, each with its reason.
    not_asked: list[str] = []
    #: Whether queues, jobs and workers can be queried without creating anything.
    has_queues: bool = True
    has_jobs: bool = True
    has_workers: bool = True

    @property
    def needs_migration(self) -> bool:
        """Whether the database has the tables of an older version of dibs."""
        found = self.store or self.postgres
        return found is not None and found.schema is not None and found.schema < found.known_schema
