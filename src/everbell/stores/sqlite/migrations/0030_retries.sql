-- `interruptions`: how many attempts of the run a shutdown has cut off. They use no retry.
ALTER TABLE runs ADD COLUMN interruptions INTEGER NOT NULL DEFAULT 0;

-- Queued retries keep their places (stores/places.py). With `attempt` in the index, SQLite prefers
-- it to `runs_waiting`.
CREATE INDEX runs_retrying ON runs (job_id, attempt) WHERE state = 'queued' AND attempt > 1;
