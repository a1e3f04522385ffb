-- The functions for triggers and for programs in other languages, at the end of this file. They store and read what
-- Python does, and run with the caller's rights. tests/brokers/postgres/clients/test_sql_enqueue.py compares both.
-- sql_enqueue.sql has the enqueue itself, and sql_calls.sql its keys and tags.

CREATE FUNCTION dibs_refuse(cause text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE invalid_parameter_value USING MESSAGE = 'dibs_enqueue: ' || cause;
END $$;

-- Only the first warning of a transaction is sent, because a trigger would repeat it for every row.
CREATE FUNCTION dibs_warn_first(warning text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('dibs.has_warned', true) IS DISTINCT FROM 'on' THEN
        PERFORM set_config('dibs.has_warned', 'on', true);
        RAISE WARNING 'dibs_enqueue: %', warning;
    END IF;
END $$;

-- The rules of model/names.py. Unlike Python, the server cannot tell which characters are unassigned.
CREATE FUNCTION dibs_check_name(what text, given text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_queue boolean := what IN ('queue', 'namespace');
    most integer := CASE WHEN is_queue THEN 180 ELSE 200 END;
    shown text := format('the %s %s', what, to_json(left(given, 40)));
BEGIN
    IF octet_length(given) NOT BETWEEN 1 AND most THEN
        PERFORM dibs_refuse(format('%s has %s bytes; it must have 1 to %s.', shown, octet_length(given), most));
    ELSIF given COLLATE "C" ~ (E'[\\u0001-\\u001f\\u007f-\\u00a0\\u00ad\\u1680\\u2000-\\u200f\\u2028-\\u202f'
                               || E'\\u205f-\\u206f\\u3000\\ue000-\\uf8ff\\ufeff]') THEN
        PERFORM dibs_refuse(format('the %s contains a control or other unprintable character.', what));
    ELSIF is_queue AND given COLLATE "C" ~ '[*#]|(^|[.])([.]|$)' THEN
        PERFORM dibs_refuse(shown || ' must not have *, #, a dot at either end, or two dots in a row.');
    ELSIF is_queue AND given COLLATE "C" ~ '^dibs([.]|$)|[.]dead$' THEN
        PERFORM dibs_refuse(shown || ' is reserved: dibs, dibs.* and *.dead belong to dibs.');
    END IF;
END $$;

-- The rules of model/sizes.py, except that the size is that of the JSON.
CREATE FUNCTION dibs_check_headers(headers jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF octet_length(headers::text) > 65536 THEN
        PERFORM dibs_refuse('the headers have over 65536 bytes. Put large values into the arguments.');
    ELSIF headers @? 'strict $.keyvalue().key ? (@ == "" || @ starts with "dibs-")' THEN
        PERFORM dibs_refuse('the name of a header must not be empty, or begin with "dibs-".');
    ELSIF headers @? 'strict $.**{65} ? (@.type() == "object" || @.type() == "array")' THEN
        PERFORM dibs_refuse('a header is nested more than 64 levels deep. Put its value into the arguments.');
    ELSIF headers @? 'strict $.** ? (@ > 9223372036854775807 || @ < -9223372036854775808)' THEN
        PERFORM dibs_refuse('a header has a number of over 64 bits. Pass it as text.');
    ELSIF EXISTS (
        SELECT FROM jsonb_path_query(headers, 'strict $.** ? (@.type() == "object").keyvalue().key') AS key
        WHERE octet_length(key #>> '{}') > 255
    ) THEN
        PERFORM dibs_refuse('a header has a name or a key of over 255 bytes.');
    END IF;
END $$;

-- An option with the value null counts as missing.
CREATE FUNCTION dibs_check_options(options jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    types jsonb := '{"id": "string", "queue": "string", "priority": "number", "delay": "number", '
                   '"headers": "object", "namespace": "string", "notify": "boolean"}';
    option text;
    given jsonb;
BEGIN
    IF jsonb_typeof(options) <> 'object' THEN
        PERFORM dibs_refuse(format('the options must be a JSON object, not a JSON %s.', jsonb_typeof(options)));
    END IF;
    FOR option, given IN SELECT * FROM jsonb_each(options) LOOP
        IF NOT types ? option THEN
            PERFORM dibs_refuse(format(
                'unknown option %s. The options are id, queue, priority, delay, headers, namespace and notify.',
                to_json(left(option, 40))));
        ELSIF given = 'null' OR (option = 'namespace' AND given = '""') THEN
            CONTINUE;
        ELSIF jsonb_typeof(given) <> types->>option THEN
            PERFORM dibs_refuse(format(
                'the option %s must be a JSON %s, not a JSON %s.', option, types->>option, jsonb_typeof(given)));
        ELSIF option IN ('id', 'queue', 'namespace') THEN
            PERFORM dibs_check_name(option, given #>> '{}');
        ELSIF option = 'priority' AND NOT '[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]' @> given THEN
            PERFORM dibs_refuse('the priority must be an integer from 0 (last) to 9 (first).');
        ELSIF option = 'delay' AND given NOT BETWEEN '0' AND '34560000' THEN
            PERFORM dibs_refuse('the delay must be from 0 to 34560000 seconds, which are 400 days.');
        ELSIF option = 'headers' THEN
            PERFORM dibs_check_headers(given);
        END IF;
    END LOOP;
END $$;

-- Tells whether a job or a merged call has this id. Unlike a query, an insert also meets rows that are newer than the
-- snapshot, and waits for a worker that is merging the call.
CREATE FUNCTION dibs_is_taken(job_id text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO dibs_calls (id, body) VALUES (job_id, '');
    INSERT INTO dibs_merges (call, job) VALUES (job_id, job_id);
    RAISE raise_exception;  -- rolls both back
EXCEPTION
    WHEN unique_violation THEN RETURN true;
    WHEN raise_exception THEN RETURN false;
END $$;

-- As `ENDINGS` in tables/queries.py. Served by the indexes of the ids.
CREATE FUNCTION dibs_read_job(job_id text) RETURNS TABLE (status text, result json, reason text, error text)
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    known record;
BEGIN
    SELECT job.state, job.private = 1 AS is_private, job.result, job.note, job.reason,
           coalesce(job.death_error, job.error) AS error
    INTO known FROM dibs_jobs AS job WHERE job.seq = coalesce(
        (SELECT seq FROM dibs_calls WHERE id = job_id),
        (SELECT seq FROM dibs_calls WHERE id = (SELECT merged.job FROM dibs_merges AS merged WHERE call = job_id)));
    IF NOT FOUND THEN
        RETURN;
    ELSIF known.state IN (3, -3) THEN
        status := 'dead';
        reason := known.reason;
        error := CASE WHEN NOT known.is_private OR known.reason = 'dependency' THEN known.error END;
    ELSIF known.state = 4 THEN
        status := 'done';
        -- The JSON ends at a zero byte. See model/stored_values.py.
        result := CASE WHEN NOT known.is_private THEN convert_from(
            substr(known.result, 1, position('\x00'::bytea IN known.result || '\x00'::bytea) - 1), 'UTF8') END;
        reason := CASE WHEN result IS NULL THEN known.note END;
    ELSIF known.state = 5 THEN
        status := 'cancelled';
    ELSE
        status := 'unfinished';
        error := CASE WHEN NOT known.is_private THEN known.error END;
    END IF;
    RETURN NEXT;
END $$;

-- These two signatures never change: a second one would make calls ambiguous. A new option goes into `options`.
-- Users' objects can depend on them, and an administrator can alter them. So only the functions that they call change.
CREATE FUNCTION dibs_enqueue(task text, arguments jsonb DEFAULT '{}', options jsonb DEFAULT '{}') RETURNS text
LANGUAGE sql RETURN dibs_enqueue_call(task, arguments, options);

CREATE FUNCTION dibs_job(id text) RETURNS TABLE (status text, result json, reason text, error text)
LANGUAGE sql STABLE AS $$ SELECT * FROM dibs_read_job(id) $$;
