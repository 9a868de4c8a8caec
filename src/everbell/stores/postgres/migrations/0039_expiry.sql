-- Requested runs that ended before their time, such as cancelled future runs. They expire by their
-- end, and retention must not read the whole ledger to find them. The condition is `_ENDED_EARLY`
-- in stores/expiry.py.
CREATE INDEX runs_ended_early ON ended_runs (finished_us)
    WHERE trigger_id <> '' AND finished_us < slot_us;

-- Whether a partition has a range of slots that ends at or after an instant. It reads the partition
-- instead of its parent: two nodes that both had a lock on the parent couldn't drop anything.
CREATE FUNCTION has_kept_range(p_day partitions, p_before bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = everbell, pg_temp AS $$
DECLARE
    has_range boolean := false;
BEGIN
    IF p_day.parent = 'ended_runs' THEN
        -- Ranges are missed or skipped, and each of these states has an index.
        EXECUTE format(
            'SELECT EXISTS (SELECT 1 FROM %1$I WHERE state = ''missed'' AND until_us >= $1)
                OR EXISTS (SELECT 1 FROM %1$I WHERE state = ''skipped'' AND until_us >= $1)',
            p_day.name
        ) INTO has_range USING p_before;
    END IF;
    RETURN has_range;
END
$$;

-- As before, but a day stays until the last slots of its ranges have expired. The caller can't
-- check that: after a long outage, one service stores such ranges while another drops old days.
CREATE OR REPLACE FUNCTION drop_day_2(p_before bigint, OUT dropped text, OUT gone bigint)
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = everbell, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
    old partitions;
    kept text[] := '{}';
BEGIN
    gone := 0;
    LOOP
        SELECT * INTO old FROM partitions p WHERE p.to_us <= p_before AND p.name <> ALL (kept)
            AND NOT EXISTS
                (SELECT 1 FROM runs r WHERE r.slot_us >= p.from_us AND r.slot_us < p.to_us)
        ORDER BY p.to_us, p.parent = 'ended_runs' LIMIT 1 FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN;
        END IF;
        EXIT WHEN NOT has_kept_range(old, p_before);
        kept := kept || old.name;
    END LOOP;
    EXECUTE format('LOCK TABLE %I IN SHARE MODE', old.name);
    -- Output that was written until now belongs to a run that is visible here.
    IF EXISTS (SELECT 1 FROM runs r WHERE r.slot_us >= old.from_us AND r.slot_us < old.to_us) THEN
        RETURN;
    END IF;
    -- Again, because a range may have been stored before the lock was taken.
    IF has_kept_range(old, p_before) THEN
        RETURN;
    END IF;
    IF old.parent = 'ended_runs' THEN
        -- A range of slots can keep this partition after those of the day's output and attempts
        -- were dropped. Rows that came later are in the default partitions.
        DELETE FROM output_rest WHERE slot_us >= old.from_us AND slot_us < old.to_us;
        DELETE FROM attempts_rest WHERE slot_us >= old.from_us AND slot_us < old.to_us;
        -- Counting many millions of rows would take too long.
        IF pg_table_size(old.name::regclass) < 268435456 THEN
            EXECUTE format('SELECT count(*) FROM %I', old.name) INTO gone;
        ELSE
            SELECT greatest(reltuples::bigint, pg_table_size(oid) / 256) INTO gone FROM pg_class
            WHERE oid = old.name::regclass;
        END IF;
    END IF;
    EXECUTE format('DROP TABLE %I', old.name);
    DELETE FROM partitions WHERE name = old.name;
    dropped := old.name;
END
$$;
