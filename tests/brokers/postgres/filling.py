"""Fills a database with many jobs by SQL, which is far faster than running them."""

_FILL = """
INSERT INTO dibs.dibs_queues VALUES ('mail', 0), ('rare', 0) ON CONFLICT DO NOTHING;
INSERT INTO dibs.dibs_calls (id, task, enqueued, body, headers)
SELECT 'job' || lpad(n::text, 9, '0'), 'task' || n % 3, {now} - 60000, '{{}}',
       CASE WHEN n % 4 = 0 THEN '{{"dibs-tags":{{"shop":"s' || n % 400 || '"}}}}' END
FROM generate_series(1, {finished} + {waiting}) n;
INSERT INTO dibs.dibs_tags (job, name, text)
SELECT id, 'shop', ('s' || seq % 400)::bytea FROM dibs.dibs_calls WHERE seq % 4 = 0 ORDER BY seq;
INSERT INTO dibs.dibs_finished (seq, keep, started, ended, priority, returns, state, queue, result)
SELECT n, 86400000, {now} - 50001, {now} - 50000 + n / 100, 0, 0, 4 + (n % 1000 = 0)::int, 'mail', '1'
FROM generate_series(1, {finished}) n;
INSERT INTO dibs.dibs_states (seq, keep, priority, lane, queue, state, due, started, ended, reason)
SELECT {finished} + n, 86400000, 0, 0, CASE WHEN n < 4 THEN 'rare' ELSE 'mail' END, state,
       CASE WHEN state = 1 THEN {now} + 3600000 END, CASE WHEN state = 3 THEN {now} - 50001 END,
       CASE WHEN state = 3 THEN {now} - 50000 + n / 100 END, CASE WHEN state = 3 THEN 'failed' END
FROM generate_series(1, {waiting}) n, LATERAL (SELECT CASE n % 10 WHEN 8 THEN 1 WHEN 9 THEN 3 ELSE 0 END AS state) s
"""


def fill(connection, *, finished, waiting, now):
    """Add finished jobs, and then others, of which 80 % are ready, 10 % delayed and 10 % dead."""
    connection.execute(_FILL.format(finished=finished, waiting=waiting, now=now))
