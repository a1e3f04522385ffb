"""Which queues and jobs of a shared database belong to an app.

A stored name does not tell: `billing.mail` is queue `mail` of the namespace `billing`, or a queue of an app without
a namespace. So an app records its claim when it declares a queue with a dot. If no app has claimed such a queue, it
belongs to each namespace that its name begins with.
"""

import json
from collections.abc import Collection, Mapping

from dibs.brokers.tables.connection import Connection
from dibs.model.names import family_of, is_family

#: A condition on the list of queues: the name begins with the prefix, but the stored claims give it to another app.
IS_UNCLAIMED = """
substr(name, 1, length(:prefix)) = :prefix AND substr(name, length(:prefix) + 1) LIKE '%.%' AND coalesce(
    (SELECT max(CASE WHEN owner = :prefix THEN 1 ELSE 0 END) FROM dibs_owners WHERE queue = name),
    length(:prefix)) = 0
"""
# Reads the list of queues, and the primary key of dibs_owners for each.
_UNCLAIMED = f"SELECT name FROM dibs_queues WHERE {IS_UNCLAIMED}"  # noqa: S608 -- of constants
# Served by the index of the ids.
JOBS_IN = """
SELECT id FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND queue || '' IN (SELECT value FROM json_each(?))
"""
# Served by the primary key.
_IS_CLAIMED = "SELECT 1 FROM dibs_owners WHERE queue = ? AND owner = ?"
_OWNER = "SELECT (SELECT min(owner) FROM dibs_owners WHERE queue = name) FROM dibs_queues WHERE name = ?"
CLAIM = "INSERT INTO dibs_owners (queue, owner) VALUES (?, ?) ON CONFLICT DO NOTHING"


class AppScope:
    """An app's part of the database.

    Args:
        prefix: the namespace with its dot, or "".
        own_queues: queues of the app that it may not have declared in this database. None means that there is no app,
            so no queue is foreign and none is claimed.
    """

    def __init__(self, prefix: str, own_queues: Collection[str] | None) -> None:
        self.prefix = prefix
        self._own_queues = None if own_queues is None else set(own_queues)

    @property
    def has_app(self) -> bool:
        """False for a command without an app, which sees the queues of every namespace."""
        return self._own_queues is not None

    def prefix_of(self, connection: Connection, names: Collection[str]) -> str:
        """Return the app's prefix. Without an app, return that of these queues if they all have the same one."""
        if self.has_app or self.prefix:
            return self.prefix
        found: set[str] = set()
        for name in names:
            row = connection.execute(_OWNER, (name,)).fetchone() if name.isprintable() else None
            found.add("" if row is None else name[: name.find(".") + 1] if row[0] is None else row[0])
        return found.pop() if len(found) == 1 else ""

    def add(self, queues: Collection[str]) -> None:
        """Count these queues as the app's in this process, even before their claims are stored."""
        if self._own_queues is not None:
            self._own_queues.update(queues)

    def foreign_queues(self, connection: Connection, named: Collection[str] = ()) -> frozenset[str]:
        """Return the stored names that begin with the prefix but are another app's, except the `named` queues."""
        if self._own_queues is None:
            return frozenset()
        return self.foreign_among(
            [name for (name,) in connection.execute(_UNCLAIMED, {"prefix": self.prefix})], named
        )

    def foreign_among(self, unclaimed: Collection[str], named: Collection[str] = ()) -> frozenset[str]:
        """Do as `foreign_queues` for stored names that meet `IS_UNCLAIMED`."""
        if self._own_queues is None:
            return frozenset()
        own = [self.prefix + name for name in (*self._own_queues, *named)]
        families = list(filter(is_family, own))
        return frozenset(name for name in frozenset(unclaimed).difference(own) if not family_of(name, families))

    def own_jobs(self, connection: Connection, jobs: Mapping[str, str]) -> Mapping[str, str]:
        """Return the entries of `jobs`, a mapping to job ids, whose job is not in a foreign queue."""
        if not (queues := self.foreign_queues(connection)):
            return jobs
        rows = connection.execute(JOBS_IN, (json.dumps(list(jobs.values())), json.dumps(list(queues))))
        foreign = {job_id for (job_id,) in rows}
        return {asked: job_id for asked, job_id in jobs.items() if job_id not in foreign}

    def missing_claims(self, connection: Connection, queues: Collection[str]) -> list[tuple[str, str]]:
        """Return the parameters of `CLAIM` for those of the app's queues that need one."""
        if self._own_queues is None:
            return []
        claims = [(self.prefix + name, self.prefix) for name in queues if "." in name or "." in self.prefix[:-1]]
        return [claim for claim in claims if connection.execute(_IS_CLAIMED, claim).fetchone() is None]
