"""PostgreSQL's versions of the statements on journals. They find each job by its keys, also without statistics."""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.postgres.editing import swap
from dibs.brokers.tables import journal
from dibs.ledger.journal_pages import PAGE_BYTES

_WANTED = """
SELECT CAST(place - 1 AS integer) AS place, pair ->> 0 AS asked, CAST(pair ->> 1 AS bigint) AS seen
FROM json_array_elements(CAST(?1 AS json)) WITH ORDINALITY AS given (pair, place)
"""
_JOB = """JOIN
LATERAL (SELECT seq, id, task FROM dibs_calls WHERE id = asked OFFSET 0) AS call
CROSS JOIN LATERAL (SELECT queue, state FROM dibs_jobs AS job WHERE job.seq = call.seq OFFSET 0) AS states
"""
_ENTRIES = f"""
LEFT JOIN LATERAL (SELECT start, data FROM dibs_journal
                   WHERE job = id AND start >= seen AND start < seen + {PAGE_BYTES}
                   OFFSET 0) AS page ON true
"""
_PAGES = swap(swap(swap(journal.PAGES, journal.WANTED, _WANTED), journal.JOB, _JOB), journal.ENTRIES, _ENTRIES)

REPLACED = {
    journal.PAGES: _PAGES,
    journal.STEPS: swap(journal.STEPS, journal.BY_KEY, "dibs_journal"),
    journal.DELETE: swap(journal.DELETE, journal.BY_KEY, "dibs_journal"),
}
