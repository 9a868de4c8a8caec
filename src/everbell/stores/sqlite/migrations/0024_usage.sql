-- The CPU time and the peak memory of a run's processes, in its last attempt. NULL = unknown.
ALTER TABLE runs ADD COLUMN cpu_ms INTEGER;
ALTER TABLE runs ADD COLUMN memory_bytes INTEGER;

-- What the jobs of a shard use in an hour: CPU seconds, and MiB times seconds.
ALTER TABLE shard_loads ADD COLUMN cpu REAL;
ALTER TABLE shard_loads ADD COLUMN memory REAL;
