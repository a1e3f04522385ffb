-- How dibs_enqueue gives a call the keys and tags that Python would, from the parts that operations/sql_parts.py has
-- put into the task's entry. An assignment is cheaper than PERFORM.

-- Sends each warning once per transaction. Their number is bounded, because each names a registered task.
CREATE FUNCTION dibs_warn(warning text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    sent text := coalesce(current_setting('dibs.warnings', true), '');
    mark text := '<' || hashtextextended(warning, 0) || '>';
BEGIN
    IF strpos(sent, mark) = 0 THEN
        sent := set_config('dibs.warnings', sent || mark, true);
        RAISE WARNING 'dibs_enqueue: %', warning;
    END IF;
END $$;

-- `fault` has a placeholder for the task. The values may be private, so only their names are shown.
CREATE FUNCTION dibs_warn_of_parts(fault text, task text, parts jsonb) RETURNS void LANGUAGE sql
RETURN dibs_warn(format(
    fault || ' Pass each of %s as text, an integer, a UUID, a date, a boolean or null, as its annotation says.',
    to_json(task), jsonb_path_query_array(parts, '$[*].name')));

-- Returns the JSON of a `CallPart`. NULL: only Python can tell which value the task receives.
CREATE FUNCTION dibs_part(part jsonb, arguments jsonb, headers jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    given text := (CASE WHEN part ? 'is_header' THEN coalesce(headers->(part->>'name'), 'null')
                        ELSE arguments->(part->>'name') END)::text;
BEGIN
    RETURN CASE WHEN given IS NULL THEN part->>'default'
                WHEN given COLLATE "C" ~ ('^(?:' || (part->>'pattern') || ')$') THEN given END;
END $$;

-- Returns the digest and the label of a key as functions/key_parts.py makes them, or NULL if a part is unknown.
CREATE FUNCTION dibs_key(
    field text, namespace text, scope text, parts jsonb, arguments jsonb, headers jsonb, is_private boolean
) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    given text;
    texts text := to_json(namespace)::text || ',' || to_json(scope)::text;
    label text;
BEGIN
    FOR place IN 0 .. jsonb_array_length(parts) - 1 LOOP
        given := dibs_part(parts->place, arguments, headers);
        IF given IS NULL THEN
            RETURN NULL;
        END IF;
        texts := texts || ',' || given;
        label := coalesce(label || ', ', '') || (parts->place->>'name') || '=' || left(given, 120);
    END LOOP;
    RETURN jsonb_build_object(
        field, left(encode(sha256(convert_to('[' || texts || ']', 'UTF8')), 'hex'), 32),
        field || '_label',
        CASE WHEN is_private THEN 'private' WHEN length(label) > 120 THEN left(label, 119) || chr(8230) ELSE label END);
END $$;

-- Returns the unique key of a call and its options as fields of `Keys`, or warns and returns NULL.
CREATE FUNCTION dibs_unique_key(namespace text, task text, entry jsonb, arguments jsonb, headers jsonb)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    parts jsonb := entry->'unique_parts';
    keys jsonb := dibs_key('unique', namespace, task, parts, arguments, headers, entry ? 'is_private');
BEGIN
    IF entry ? 'is_unique_by_all' THEN
        FOR place IN 0 .. jsonb_array_length(parts) - 1 LOOP
            arguments := arguments - (parts->place->>'name');
        END LOOP;
        keys := CASE WHEN arguments = '{}' THEN keys END;
    END IF;
    IF keys IS NULL THEN
        PERFORM dibs_warn_of_parts(
            'this call of the unique task %s is not merged, because SQL cannot compute its key.', task, parts);
    END IF;
    RETURN keys || jsonb_build_object(
        'is_derived', nullif(entry ? 'is_private' OR parts->0->>'name' = 'key', false),
        'skips', entry->'skips', 'debounce', entry->'debounce', 'max_wait', entry->'max_wait');
END $$;

-- Returns the limits of a call as fields of `Keys`, and warns of each unknown part. A worker requeues a job that is not
-- complete, and that delivery must not use a start of a rate. So such a job gets only a limit that is ordered, as in
-- `KeyRule.apply_known`.
CREATE FUNCTION dibs_limit_keys(
    namespace text, task text, entry jsonb, arguments jsonb, headers jsonb, is_complete boolean
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    declared jsonb;
    own jsonb;
    paid numeric;
    limits jsonb[];
BEGIN
    FOR place IN 0 .. jsonb_array_length(entry->'limit_parts') - 1 LOOP
        declared := entry->'limit_parts'->place;
        own := (declared->'keys') || dibs_key(
            'by', namespace, declared->'keys'->>'limit', declared->'by', arguments, headers,
            entry ? 'is_private' AND declared->'by' <> '[]');
        IF own IS NULL THEN
            is_complete := false;
            PERFORM dibs_warn_of_parts(
                CASE WHEN declared->'keys' ? 'is_ordered' THEN 'this call of the task %s can run out of order'
                     ELSE 'this call of the task %s gets its limit only when a worker receives it' END
                || ', because SQL cannot compute its key.', task, declared->'by');
        ELSIF declared ? 'cost' THEN
            paid := ceil(dibs_part(declared->'cost', arguments, headers)::numeric);
            IF paid BETWEEN 0 AND coalesce(own->'max_cost', '1')::numeric THEN
                own := own || jsonb_build_object('cost', CASE WHEN paid > 1 THEN paid END);
            ELSE
                is_complete := false;
                PERFORM dibs_warn(format(
                    'this call of the task %s has no valid cost, so it can become a dead letter. Pass %s as a number '
                    'from 0 to %s.', to_json(task), declared->'cost'->'name', coalesce(own->'max_cost', '1')));
            END IF;
        END IF;
        limits[place] := own;
    END LOOP;
    IF is_complete AND cardinality(limits) > 1 THEN
        RETURN limits[0] || jsonb_build_object('more', limits[1 : cardinality(limits)]);
    END IF;
    RETURN CASE WHEN is_complete OR entry ? 'is_ordered' THEN limits[0] END;
END $$;

-- Returns the headers with the call's tags and keys, and warns of each option that the job still lacks.
CREATE FUNCTION dibs_add_keys_and_tags(namespace text, task text, entry jsonb, arguments jsonb, headers jsonb)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_complete boolean := true;
    keys jsonb := '{}';
    tags jsonb := '{}';
    part jsonb;
    own jsonb;
BEGIN
    IF entry->'selection' ?| '{limit,fair,tags}' AND NOT entry ?| '{limit_parts,fair_parts,tag_parts}' THEN
        PERFORM dibs_warn(format(
            'this call of the task %s gets its limits, order, fair turn and tags only when a worker receives it, '
            'because a worker of dibs 0.5 has registered the task. Start a newer worker.', to_json(task)));
    END IF;
    IF entry ? 'tag_parts' THEN  -- as model/tags.py
        FOR place IN 0 .. jsonb_array_length(entry->'tag_parts') - 1 LOOP
            part := entry->'tag_parts'->place;
            own := dibs_part(part, arguments, headers)::jsonb;
            IF own IS NULL OR length(own #>> '{}') > 256 THEN
                is_complete := false;
                PERFORM dibs_warn_of_parts(
                    'this call of the task %s lacks a tag, which SQL cannot compute or which has over 256 characters.',
                    task, part);
            ELSIF own <> 'null' THEN
                tags := tags || jsonb_build_object(part->>'name', own #>> '{}');
            END IF;
        END LOOP;
        headers := headers || jsonb_build_object('dibs-tags', tags);
    END IF;
    IF entry ? 'unique_parts' THEN
        keys := coalesce(dibs_unique_key(namespace, task, entry, arguments, headers), '{}');
        is_complete := is_complete AND keys <> '{}';
    END IF;
    IF entry ? 'fair_parts' THEN
        own := dibs_key('fair', namespace, '', entry->'fair_parts', arguments, headers, entry ? 'is_private');
        keys := coalesce(keys || own, keys);
        IF own IS NULL THEN
            is_complete := false;
            PERFORM dibs_warn_of_parts(
                'this call of the task %s takes no fair turn, because SQL cannot compute its key.',
                task, entry->'fair_parts');
        END IF;
    END IF;
    IF entry ? 'limit_parts' THEN
        keys := coalesce(keys || dibs_limit_keys(namespace, task, entry, arguments, headers, is_complete), keys);
    END IF;
    IF keys = '{}' THEN
        RETURN headers;
    ELSIF keys ? 'more' THEN  -- these two as `to_header` in model/keys.py
        keys := keys || jsonb_build_object('max_wait', mod(coalesce(keys->>'max_wait', '0')::bigint + 1, 34560000001));
    ELSIF NOT keys ?| '{unique,limit}' THEN
        keys := keys || '{"limit": "(fair turns)", "running": 1000000000}';
    END IF;
    RETURN headers || jsonb_build_object('dibs-keys', jsonb_strip_nulls(keys));
END $$;
