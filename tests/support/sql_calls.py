"""Calls dibs' two SQL functions, as a program in another language does."""

from psycopg.types.json import Jsonb


def enqueue(connection, task, arguments=None, **options):
    statement = "SELECT dibs.dibs_enqueue(%s, %s, %s)"
    return connection.execute(statement, [task, Jsonb(arguments or {}), Jsonb(options)]).fetchone()[0]


def read_job(connection, job_id):
    """Return the status, the result, the reason and the error, or None."""
    return connection.execute("SELECT * FROM dibs.dibs_job(%s)", [job_id]).fetchone()


def warnings_of(connection):
    """Return a list that gets the server's warnings from now on."""
    warnings = []
    connection.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    return warnings
