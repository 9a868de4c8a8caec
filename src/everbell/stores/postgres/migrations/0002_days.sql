-- Ended runs move from `runs` to partitions by the UTC day of their slot. So `runs` stays small, and
-- old days are dropped as a whole.

CREATE TABLE ended_runs (LIKE runs INCLUDING DEFAULTS) PARTITION BY RANGE (slot_us);
ALTER TABLE ended_runs ADD PRIMARY KEY (slot_us, job_id, trigger_id);
CREATE INDEX ended_runs_of_job ON ended_runs (job_id, slot_us, trigger_id);
CREATE INDEX ended_runs_skipped ON ended_runs (job_id, slot_us, trigger_id)
    WHERE state = 'skipped';
-- Slots of days without a partition: long ago, or far in the future. This partition stays small.
CREATE TABLE ended_runs_rest PARTITION OF ended_runs DEFAULT;

-- Each run is in only one of the two tables.
CREATE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;

-- The existing partitions, except the default ones.
CREATE TABLE partitions (
    name text PRIMARY KEY,
    parent text NOT NULL,
    from_us bigint NOT NULL,
    to_us bigint NOT NULL
);
CREATE INDEX partitions_over ON partitions (to_us);

-- The existing rows of attempts and output become the partition of all days up to today.
DO $$
DECLARE
    midnight bigint := (floor(extract(epoch FROM now()) / 86400) + 1)::bigint * 86400000000;
    parent text;
    old text;
    used boolean;
BEGIN
    FOREACH parent IN ARRAY ARRAY['attempts', 'output'] LOOP
        old := parent || '_before';
        EXECUTE format('ALTER TABLE %I RENAME TO %I', parent, old);
        EXECUTE format('ALTER INDEX %I RENAME TO %I', parent || '_pkey', old || '_pkey');
        EXECUTE format('ALTER INDEX %I RENAME TO %I', parent || '_of_job', old || '_of_job');
        EXECUTE format('CREATE TABLE %I (LIKE %I INCLUDING DEFAULTS) PARTITION BY RANGE (slot_us)',
            parent, old);
        EXECUTE format('ALTER TABLE %I ADD PRIMARY KEY (slot_us, job_id, trigger_id, attempt%s)',
            parent, CASE parent WHEN 'output' THEN ', start' ELSE '' END);
        EXECUTE format('CREATE INDEX %I ON %I (job_id)', parent || '_of_job', parent);
        EXECUTE format('CREATE TABLE %I PARTITION OF %I DEFAULT', parent || '_rest', parent);
        EXECUTE format('SELECT EXISTS (SELECT 1 FROM %I)', old) INTO used;
        IF used THEN
            EXECUTE format('WITH ahead AS (DELETE FROM %I WHERE slot_us >= %s RETURNING *)'
                ' INSERT INTO %I SELECT * FROM ahead', old, midnight, parent);
            EXECUTE format('ALTER TABLE %I ATTACH PARTITION %I FOR VALUES FROM (MINVALUE) TO (%s)',
                parent, old, midnight);
            INSERT INTO partitions VALUES (old, parent, -9223372036854775808, midnight);
        ELSE
            EXECUTE format('DROP TABLE %I', old);
        END IF;
    END LOOP;
END
$$;
