-- The CPU time and the peak memory of a run's processes, in its last attempt. NULL = unknown.
LOCK TABLE ledger;
ALTER TABLE runs ADD COLUMN cpu_ms bigint, ADD COLUMN memory_bytes bigint;
ALTER TABLE ended_runs ADD COLUMN cpu_ms bigint, ADD COLUMN memory_bytes bigint;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;

-- What the jobs of a shard use in an hour: CPU seconds, and MiB times seconds.
ALTER TABLE shard_loads ADD COLUMN cpu double precision, ADD COLUMN memory double precision;
