-- The journals of the jobs that have one. dibs.model.journal explains the entries.

CREATE TABLE dibs_journal (
    start bigint NOT NULL,  -- the bytes of the job's earlier entries
    job   text COLLATE "C" NOT NULL,
    data  bytea NOT NULL,
    PRIMARY KEY (job, start)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);

-- Appends entries in their order, if their jobs still have these receipts. The commit waits for the disk.
CREATE FUNCTION dibs_append(ids text[], seqs bigint[], receipts bigint[], entries bytea[]) RETURNS void
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
BEGIN
    INSERT INTO dibs_journal (job, start, data)
    SELECT id, ends.size + sum(length(entry)) OVER (PARTITION BY id ORDER BY place) - length(entry), entry
    FROM unnest(ids, seqs, receipts, entries) WITH ORDINALITY AS given (id, held_seq, held_receipt, entry, place),
         LATERAL (SELECT coalesce((SELECT start + length(data) FROM dibs_journal WHERE job = id
                                   ORDER BY start DESC LIMIT 1), 0) AS size) AS ends
    WHERE (SELECT receipt FROM dibs_states WHERE seq = held_seq) = held_receipt;
    PERFORM set_config('synchronous_commit', 'on', true);
END $$;

-- Deletes the journals of these deleted jobs. dibs_forget deletes their other rows.
CREATE FUNCTION dibs_forget_journals(ids text[]) RETURNS void LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    DELETE FROM dibs_journal WHERE job = ANY (ids);
END $$;
