"""The part of the migration that is the same for SQLite and PostgreSQL. Each engine has the rest."""

#: Each with its table, its name up to dibs 0.7.0, and its name since.
RENAMED_COLUMNS = (
    ("dibs_queues", "paused", "is_paused"),
    ("dibs_owners", "namespace", "owner"),
    ("dibs_pauses", "task", "name"),
    ("dibs_limits", "worker", "declared_by"),
    ("dibs_terms", "worker", "declared_by"),
    ("dibs_schedules", "name", "schedule"),
    ("dibs_audit", "acted", "acted_at"),
)
