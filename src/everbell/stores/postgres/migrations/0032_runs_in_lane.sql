-- A queued run has the lane of its job. This is a migration of its own, because one that locks both
-- jobs and runs would wait for the nodes, and they for it.
-- `waited_for`: the last cause of waiting that a node has named for the run, such as 'rate'.
LOCK TABLE ledger;  -- the view before its tables, in the order in which readers lock them
ALTER TABLE runs ADD COLUMN lane_hash bigint NOT NULL DEFAULT 0, ADD COLUMN waited_for text;
-- Functions move whole rows there, so it needs the hash too.
ALTER TABLE ended_runs ADD COLUMN lane_hash bigint, ADD COLUMN waited_for text;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;
CREATE INDEX runs_in_lane
    ON runs (project_id, (lane_hash * 65536 + line), due_us, slot_us, job_id, trigger_id)
    WHERE state = 'queued';
