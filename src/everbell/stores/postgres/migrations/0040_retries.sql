-- `interruptions`: how many attempts of the run a shutdown has cut off. They use no retry.
LOCK TABLE ledger;  -- the view before its tables, in the order in which readers lock them
ALTER TABLE runs ADD COLUMN interruptions bigint NOT NULL DEFAULT 0;
-- Functions move whole rows there, so it needs the column too.
ALTER TABLE ended_runs ADD COLUMN interruptions bigint NOT NULL DEFAULT 0;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;

-- Queued retries keep their places (stores/places.py). Nodes of 1.4 don't count them when they plan,
-- so the functions that they call must not count them either.
CREATE INDEX runs_retrying ON runs (job_id) WHERE state = 'queued' AND attempt > 1;
