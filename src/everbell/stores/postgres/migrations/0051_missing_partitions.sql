-- Deletes the rows of `partitions` whose table doesn't exist. Logical replication leaves such rows,
-- because it copies rows but creates no tables.
CREATE FUNCTION forget_missing_partitions() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- Unlike to_regclass(), this reads the catalog and the list in the same snapshot.
    DELETE FROM partitions p WHERE NOT EXISTS (
        SELECT FROM pg_class
        WHERE relname = p.name::name AND relnamespace = 'everbell'::regnamespace
    );
END
$$;

-- Creates the partitions of a day (days since the epoch) if they are missing, and moves that day's
-- rows there from the default partition. Runs with the rights of the owner, because nodes may use a
-- role that can't change tables. Gives up (55P03) if it doesn't get its locks soon.
CREATE OR REPLACE FUNCTION make_day_2(p_day bigint) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
SET search_path = everbell, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
    low bigint := p_day * 86400000000;
    high bigint := low + 86400000000;
    whole text;
    child text;
BEGIN
    PERFORM pg_advisory_xact_lock(1163281970);
    PERFORM forget_missing_partitions();
    FOREACH whole IN ARRAY ARRAY['output', 'attempts', 'ended_runs'] LOOP
        CONTINUE WHEN EXISTS (SELECT 1 FROM partitions p WHERE p.parent = whole
            AND p.from_us < high AND p.to_us > low);
        child := whole || to_char(to_timestamp(p_day * 86400) AT TIME ZONE 'UTC', '_YYYYMMDD');
        EXECUTE format('CREATE TABLE %I (LIKE %I INCLUDING ALL)', child, whole);
        EXECUTE format('LOCK TABLE %I IN ACCESS EXCLUSIVE MODE', whole || '_rest');
        EXECUTE format('WITH moved AS (DELETE FROM %I WHERE slot_us >= %s AND slot_us < %s'
            ' RETURNING *) INSERT INTO %I SELECT * FROM moved', whole || '_rest', low, high,
            child);
        EXECUTE format('ALTER TABLE %I ATTACH PARTITION %I FOR VALUES FROM (%s) TO (%s)', whole,
            child, low, high);
        INSERT INTO partitions VALUES (child, whole, low, high);
    END LOOP;
END
$$;

-- Drops one partition that has expired at an instant, and returns its name and its number of runs.
-- `dropped` is NULL if no partition can be dropped now. It has the owner's rights, like make_day_2.
CREATE OR REPLACE FUNCTION drop_day_2(p_before bigint, OUT dropped text, OUT gone bigint)
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = everbell, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
    countable_bytes constant bigint := 256 * 1024 * 1024;
    bytes_per_run constant bigint := 256;
    oldest partitions;
    kept_names text[] := '{}';
BEGIN
    PERFORM forget_missing_partitions();
    gone := 0;
    LOOP
        SELECT * INTO oldest FROM partitions p
        WHERE p.to_us <= p_before AND p.name <> ALL (kept_names)
        -- An unfinished run still needs its output and attempts.
        AND NOT EXISTS (SELECT FROM runs WHERE slot_us >= p.from_us AND slot_us < p.to_us)
        ORDER BY p.to_us, p.parent = 'ended_runs'  -- the runs go after their output and attempts
        LIMIT 1 FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN;
        END IF;
        -- A day stays until the last slots of its ranges have expired.
        EXIT WHEN NOT has_kept_range(oldest, p_before);
        kept_names := kept_names || oldest.name;
    END LOOP;

    EXECUTE format('LOCK TABLE %I IN SHARE MODE', oldest.name);
    -- Check both again, because a run or a range may have been stored before the lock was taken.
    IF EXISTS (SELECT FROM runs WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us) THEN
        RETURN;
    END IF;
    IF has_kept_range(oldest, p_before) THEN
        RETURN;
    END IF;

    IF oldest.parent = 'ended_runs' THEN
        -- A range of slots can keep this partition after those of the day's output and attempts
        -- were dropped. Rows that came later are in the default partitions.
        DELETE FROM output_rest WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us;
        DELETE FROM attempts_rest WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us;
        IF pg_table_size(oldest.name::regclass) < countable_bytes THEN
            EXECUTE format('SELECT count(*) FROM %I', oldest.name) INTO gone;
        ELSE
            -- An estimate, because counting many millions of rows would take too long.
            SELECT greatest(reltuples::bigint, pg_table_size(oid) / bytes_per_run) INTO gone
            FROM pg_class WHERE oid = oldest.name::regclass;
        END IF;
    END IF;
    EXECUTE format('DROP TABLE %I', oldest.name);
    DELETE FROM partitions WHERE name = oldest.name;
    dropped := oldest.name;
END
$$;
