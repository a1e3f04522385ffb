"""The rule that says which versions of dibs may use a store, and its errors. It is the same for every database.

The table `dibs_meta` has the `version` of the schema, and the `oldest` version whose code may still use it. A
migration that older code can ignore raises only `version`. Any other raises both, and refuses older workers.
"""

from typing import NamedTuple

from dibs.version import VERSION

#: Takes the names of the workers.
OLDER_WORKERS = (
    f"dibs {VERSION} must migrate the stored jobs, but workers of an older version still run: {{}}. Nothing was "
    "changed. Stop all old workers first, also those inside web processes. A rolling deployment never does that."
)
#: Takes the version of the schema.
SHUT_OUT = (
    f"A newer dibs has migrated the stored jobs to schema version {{}}, which dibs {VERSION} cannot use. Nothing was "
    "stored. Upgrade dibs."
)


class Versions(NamedTuple):
    """The row of `dibs_meta`."""

    version: int
    oldest: int = 0

    def admits(self, own: int) -> bool:
        """Tell whether code for the schema version `own` may use the store as it is."""
        return self.oldest <= own <= self.version

    def as_seen_by(self, own: int) -> int:
        """Return `own` if the store admits it, and otherwise the store's version."""
        return own if self.admits(own) else self.version


def describe_migration(location: str, before: int, after: int) -> str:
    """Return the notice that a store was migrated."""
    return (
        f"Migrated {location} from schema version {before} to {after}. Older versions of dibs can no longer use it."
    )
