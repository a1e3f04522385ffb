-- Keeps a lane of requeued jobs in the order of their seqs. Claims sort by xid, and a requeue must write its own, so the
-- newer jobs that already wait there get that xid too. The LIMIT is twice what one executor holds. A longer lane has
-- the jobs of several executors, which have no order. transitions.sql explains the SET clauses.
CREATE FUNCTION dibs_sort_requeued(of_queue text, of_lane smallint, first_seq bigint, bookmark text) RETURNS void
LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off AS $$
DECLARE
    own xid8 := pg_current_xact_id();
    head dibs_head;
BEGIN
    FOREACH head IN ARRAY (dibs_look(of_queue, bookmark::dibs_bookmark)).heads LOOP
        CONTINUE WHEN head.lane <> of_lane OR head.xid >= own;
        UPDATE dibs_states SET xid = own WHERE seq + 0 > first_seq AND ctid = ANY (ARRAY(
            SELECT ctid FROM dibs_states
            WHERE state = 0 AND queue = of_queue AND lane = of_lane AND xid >= head.xid AND xid < own
            ORDER BY xid DESC, seq DESC LIMIT 2048 FOR UPDATE SKIP LOCKED));
    END LOOP;
END $$;
