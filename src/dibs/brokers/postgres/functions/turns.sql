-- Fair turns. turn_table.py calls these functions. Producers only read here, so they never wait for each other.

-- The fields of `Span` for each value, in order.
CREATE FUNCTION dibs_spans(queues text[], ranks integer[], fairs text[])
RETURNS TABLE (turn_now bigint, first_turn bigint, last_turn bigint) LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT coalesce((SELECT clock FROM dibs_turns WHERE of_queue = q AND rank = r), 0),
           (SELECT turn FROM dibs_waiting WHERE of_queue = q AND rank = r AND fair = f AND turn IS NOT NULL
            ORDER BY turn LIMIT 1),
           (SELECT turn FROM dibs_waiting WHERE of_queue = q AND rank = r AND fair = f AND turn IS NOT NULL
            ORDER BY turn DESC LIMIT 1)
    FROM unnest(queues, ranks, fairs) AS given (q, r, f);
END $$;

-- The lowest turn in the lines of each key, in order.
CREATE FUNCTION dibs_fronts(queues text[], ranks integer[], keys text[]) RETURNS SETOF bigint LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT least(
        (SELECT turn FROM dibs_waiting WHERE of_queue = q AND line = chr(3) || key AND rank = r
         ORDER BY coalesce(turn, 0) LIMIT 1),
        (SELECT turn FROM dibs_waiting WHERE of_queue = q AND line = chr(1) || chr(3) || key AND rank = r
         ORDER BY coalesce(turn, 0) LIMIT 1))
    FROM unnest(queues, ranks, keys) AS given (q, r, key);
END $$;

CREATE FUNCTION dibs_turns_of(seqs bigint[]) RETURNS SETOF dibs_place LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT place, not_before, turn, rank, of_queue, fair FROM dibs_waiting
    WHERE place = ANY (seqs) AND num_nulls(turn) = 0;
END $$;

CREATE FUNCTION dibs_assign_turns(turns bigint[], seqs bigint[], queues text[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off AS $$
BEGIN
    FOR number IN 1..cardinality(turns) LOOP
        UPDATE dibs_waiting SET turn = turns[number], line = chr(3), xid = pg_current_xact_id()
        WHERE place = seqs[number] AND of_queue || '' = queues[number];
    END LOOP;
END $$;

-- Skips a clock that another claim is changing. The next claim makes up for it.
CREATE FUNCTION dibs_advance_turns(q text, of_rank integer, new_clock bigint, new_shared bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF pg_try_advisory_xact_lock('dibs_turns'::regclass::integer, hashtext(q) # of_rank) THEN
        INSERT INTO dibs_turns AS known (of_queue, rank, clock, shared) VALUES (q, of_rank, new_clock, new_shared)
        ON CONFLICT (of_queue, rank) DO UPDATE
        SET clock = greatest(known.clock, new_clock), shared = greatest(known.shared, new_shared);
    END IF;
END $$;
