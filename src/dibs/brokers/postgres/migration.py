"""The PL/pgSQL that migrates schema 1, of dibs 0.3.0 to 0.7.0, to schema 2.

Each of those releases added objects and changed none, so a schema can lack any later table. `installer.py` creates
those between the two steps, and declares their variables. After `pg_restore --clean`, the objects of both versions
exist, so every statement must also work if it has run before.

A process of those releases checks the version only when it connects. But each of its writes needs a numbered
function, a renamed column, or the default of `is_paused`. So it can store nothing, even if it stays connected.
"""

import json
import re
from collections.abc import Mapping, Sequence

from dibs.brokers.postgres.libpq.binding import literal, literal_array
from dibs.brokers.tables import migration as shared

#: The oldest schema whose workers may go on during the migration. Also the default of `oldest` in `schema.sql`.
OLDEST = 2

#: The functions and types whose successor is not their own name without its number.
_SUCCESSORS = {
    **dict.fromkeys(("dibs_enqueue_1", "dibs_enqueue_2"), "dibs_enqueue_batch"),
    "dibs_claim_2": "dibs_claim_many",
    "dibs_claimed_2": "dibs_claimed_many",
    "dibs_settle_2": "dibs_settle_many",
    "dibs_add_steps_1": "dibs_add_members",
    "dibs_add_steps_in_snapshot_1": "dibs_add_members_in_snapshot",
    "dibs_forget_journals_1": "dibs_forget",
    "dibs_wake_1": "dibs_wake_uncounted",
    "dibs_warn_1": "dibs_warn_first",
    "dibs_try_keys_1": "dibs_lock_offered",
    "dibs_holders_1": "dibs_read_holders",
    "dibs_timers_1": "dibs_read_timers",
    "dibs_paces_1": "dibs_read_rates",
    "dibs_forget_paces_1": "dibs_forget_rates",
    "dibs_has_idle_paces_1": "dibs_has_idle_rates",
    "dibs_prune_paces_1": "dibs_prune_rates",
}
#: Version 0.4.0 added these without passing rights on, so they count as new.
_UNGRANTED = (
    *("dibs_cancel_backlog", "dibs_catalogs", "dibs_covers", "dibs_holds", "dibs_passes"),
    *("dibs_add_queue_and_tags_1", "dibs_enqueue_alike_1", "dibs_enqueue_one_1", "dibs_prefer_compression_1"),
)
#: The numbered functions and types of the schema, each with its successor.
_NUMBERED = f"""(
SELECT old, new FROM unnest(present) AS old,
     coalesce({literal(json.dumps(_SUCCESSORS))}::jsonb ->> old, substring(old, '^(.*)_[123]$')) AS new
WHERE new = ANY (known)) AS numbered"""  # noqa: S608 -- of constants
_DIGEST = "left(encode(sha256(textsend({})), 'hex'), 32)"

_BEFORE = """
ALTER TABLE dibs_meta DROP CONSTRAINT IF EXISTS "dibs_meta_pkey", REPLICA IDENTITY FULL, ALTER version SET DEFAULT 2,
    ADD COLUMN IF NOT EXISTS oldest integer NOT NULL DEFAULT 2;
{renames}
ALTER TABLE dibs_queues ALTER is_paused DROP DEFAULT;
ALTER TABLE dibs_workers DROP IF EXISTS schedules_namespace, DROP IF EXISTS schedules;
ALTER TABLE dibs_limits ALTER running DROP NOT NULL, ADD IF NOT EXISTS terms text COLLATE "C";
ALTER TABLE IF EXISTS dibs_catalogs ALTER revision DROP NOT NULL, ADD IF NOT EXISTS schedules bytea;
ALTER TABLE IF EXISTS dibs_tasks ADD IF NOT EXISTS profile text COLLATE "C";
ALTER TABLE IF EXISTS dibs_passes ADD IF NOT EXISTS queue text COLLATE "C" NOT NULL DEFAULT '',
    DROP CONSTRAINT "dibs_passes_pkey", ADD PRIMARY KEY (namespace, task, queue);
DROP INDEX IF EXISTS dibs_journal_first, dibs_delayed, dibs_newly_delayed;
present := array_remove(present, 'dibs_newly_delayed');
{name_states};
settled := ARRAY(SELECT unnest(present) EXCEPT SELECT unnest({ungranted}));
models := models || ARRAY(SELECT old FROM {numbered});
"""
# A table keeps its rights and its publications. One with the new name is left over from before a restore.
_RENAME_TABLE = """
IF '{old}' = ANY (present) THEN
    DROP TABLE IF EXISTS {new};
    ALTER TABLE {old} RENAME TO "{new}";
    FOR change IN
        SELECT 'ALTER INDEX ' || oid::regclass || ' RENAME TO ' || replace(relname, '{old}', '{new}')
        FROM pg_class WHERE relnamespace = schema AND relkind = 'i' AND starts_with(relname, '{old}')
    LOOP
        EXECUTE change;
    END LOOP;
    present := ARRAY(SELECT replace(name, '{old}', '{new}') FROM unnest(present) AS name
                     WHERE NOT starts_with(name, '{new}'));
END IF;"""
_RENAME_COLUMN = """
IF '{table}' = ANY (present) THEN
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = '{table}'::regclass AND attname = '{old}') THEN
        ALTER TABLE {table} RENAME {old} TO {new};
    END IF;
END IF;"""
# A subscriber of logical replication migrates itself, and then applies these changes too. So an INSERT must follow a
# TRUNCATE, or go to a new table that the subscriber leaves empty for its copy.
_CHANGE_ROWS = f"""
{shared.DELETE_VOID_JOURNALS.format("dibs_calls")};
{";".join(statement.format("strpos") for statement in shared.SPLIT_PASSES)};
IF 'dibs_terms' = ANY (present) THEN
    change := (SELECT json_agg(merged) FROM ({shared.MERGED_LIMITS}) AS merged);
    TRUNCATE dibs_limits;
    INSERT INTO dibs_limits SELECT * FROM json_populate_recordset(NULL::dibs_limits, change::json);
    DROP TABLE dibs_terms;
END IF;
-- Version 0.5.0 gave calls from SQL no place in their order, so those that wait must be read again.
DELETE FROM dibs_passes WHERE (namespace, task) IN (
    SELECT namespace, name FROM dibs_tasks WHERE entry ? 'is_ordered' AND NOT entry ? 'limit_parts');
-- Version 0.7.0 had a row for each task and queue, with the namespace "shop.#queue", and listed the app's queues in
-- each task's own row. Equal lists and equal limits become profiles.
UPDATE dibs_tasks SET profile = {_DIGEST.format("namespace || (entry ->> 'named_queues')")}
WHERE entry ? 'named_queues';
IF NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = 'dibs_tasks'::regclass) THEN
    WITH of_queue AS (
        SELECT split_part(namespace, '#', 1) AS prefix, split_part(namespace, '#', 2) AS queue,
               max(started) AS started, jsonb_object_agg(name, entry) AS limits
        FROM dibs_tasks WHERE namespace LIKE '%#%' GROUP BY namespace
    ), consumed AS (
        SELECT *, {_DIGEST.format("prefix || limits")} AS profile FROM of_queue
    ), queues AS (
        INSERT INTO dibs_profile_queues (started, profile, namespace, name)
        SELECT started, profile, prefix, queue FROM consumed
        UNION ALL
        SELECT NULL, profile, namespace, jsonb_array_elements_text(entry -> 'named_queues')
        FROM (SELECT DISTINCT ON (profile) * FROM dibs_tasks WHERE entry ? 'named_queues') AS naming
        ON CONFLICT DO NOTHING)
    INSERT INTO dibs_profile_tasks (profile, name, entry)
    SELECT profile, key, value FROM (SELECT DISTINCT ON (profile) * FROM consumed) AS each, jsonb_each(limits)
    ON CONFLICT DO NOTHING;
END IF;
DELETE FROM dibs_tasks WHERE namespace LIKE '%#%';
UPDATE dibs_tasks SET entry = entry - 'named_queues' WHERE entry ? 'named_queues';
-- A role that could use dibs_tasks, as that of a trigger, can use the tables that complete it.
FOR change IN
    SELECT 'GRANT ' || privilege_type || ' ON ' || 'dibs_profile_tasks'::regclass || ', '
           || 'dibs_profile_queues'::regclass || ' TO '
           || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
           || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END
    FROM pg_class, aclexplode(relacl) WHERE oid = 'dibs_tasks'::regclass AND grantee <> relowner
LOOP
    EXECUTE change;
END LOOP;
"""  # noqa: S608 -- of constants
_AFTER = """
-- The definitions of the two public functions are edited, so they keep what an administrator has set with ALTER.
FOR change IN
    SELECT regexp_replace(definition, pattern, E'\\\\1(', 'g')
    FROM pg_proc, pg_get_functiondef(oid) AS definition,
         CAST('(dibs_enqueue_call|dibs_read_job)_[123][(]' AS text) AS pattern
    WHERE pronamespace = schema AND proname IN ('dibs_enqueue', 'dibs_job') AND definition ~ pattern
LOOP
    EXECUTE change;
END LOOP;
-- A role that could call a function can call its successor, and what that needs. The role 0 is PUBLIC.
FOR change IN
    WITH granted AS (
        SELECT successor.oid::regprocedure AS target, needed = new AS is_successor, grantee, is_grantable
        FROM {numbered},
             jsonb_array_elements_text(to_jsonb(ARRAY[new]) || coalesce({needs}::jsonb -> new, '[]')) AS needed,
             pg_proc AS successor, pg_proc AS earlier
             LEFT JOIN LATERAL aclexplode(coalesce(earlier.proacl, acldefault('f', earlier.proowner))) ON true
        WHERE old = ANY (settled) AND (earlier.proname, earlier.pronamespace) = (old::name, schema)
          AND needed <> ALL (present) AND (successor.proname, successor.pronamespace) = (needed::name, schema)
    )
    SELECT 'REVOKE EXECUTE ON FUNCTION ' || target || ' FROM PUBLIC' FROM granted
    GROUP BY target HAVING bool_or(is_successor) AND bool_or(grantee = 0) IS NOT true
    UNION ALL
    SELECT DISTINCT 'GRANT EXECUTE ON FUNCTION ' || target || ' TO '
           || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
           || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END
    FROM granted WHERE grantee IS NOT NULL
LOOP
    EXECUTE change;
END LOOP;
"""
#: The last step. It also runs without a migration, because a saved script of those releases adds the functions again.
DROP_NUMBERED = f"""
FOR change IN
    SELECT 'DROP FUNCTION ' || string_agg(oid::regprocedure::text, ', ') FROM pg_proc, {_NUMBERED}
    WHERE (proname, pronamespace) = (old::name, schema) AND old <> ALL (known) HAVING count(*) > 0
LOOP
    EXECUTE change;
END LOOP;
FOR change IN
    SELECT 'DROP TYPE ' || string_agg(oid::regtype::text, ', ') FROM pg_type, {_NUMBERED}
    WHERE (typname, typnamespace) = (old::name, schema) HAVING count(*) > 0
LOOP
    EXECUTE change;
END LOOP;
"""  # noqa: S608 -- of constants


def before_objects() -> str:
    """Return the step that changes the tables. They are locked, and no older worker lives."""
    renames = [_RENAME_TABLE.format(old=old, new=new) for old, new in shared.RENAMED_TABLES]
    renames += [_RENAME_COLUMN.format(table=table, old=old, new=new) for table, old, new in shared.RENAMED_COLUMNS]
    return _BEFORE.format(
        renames="".join(renames),
        name_states=";".join(map(shared.NAME_STATES.format, ("dibs_states", "dibs_finished"))),
        ungranted=literal_array(_UNGRANTED),
        numbered=_NUMBERED,
    )


def after_objects(objects: Mapping[str, Sequence[str]]) -> str:
    """Return the step that moves rows to their new places, and hands over from the numbered functions."""
    # A trigger's role may have EXECUTE on only the functions that its calls have needed so far.
    called = ["dibs_enqueue_call"]
    for caller in called:
        found = set(re.findall(r"(dibs_\w+)\(", objects[caller][0])) & objects.keys()
        called += sorted(found.difference(called))
    needs = {called[0]: called[1:], "dibs_installation": ["dibs_admit"]}
    return _CHANGE_ROWS + _AFTER.format(numbered=_NUMBERED, needs=literal(json.dumps(needs)))
