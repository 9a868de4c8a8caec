-- Queued runs wait in lanes, such as one for each destination, so that a node can pass over a lane
-- that is full. Different destinations can have the same `line`, so `lane_hash` extends it: the
-- number of a lane is lane_hash * 65536 + line. Release 1.3 leaves the hash at 0, and a node
-- corrects that when the job's runs wait.
ALTER TABLE jobs ADD COLUMN lane_hash INTEGER NOT NULL DEFAULT 0;
ALTER TABLE runs ADD COLUMN lane_hash INTEGER NOT NULL DEFAULT 0;
CREATE INDEX runs_in_lane ON runs (project_id, lane_hash * 65536 + line, due_us)
    WHERE state = 'queued';

DROP TRIGGER join_line;
CREATE TRIGGER join_lane AFTER INSERT ON runs WHEN new.state = 'queued' BEGIN
    UPDATE runs SET line = jobs.line, lane_hash = jobs.lane_hash FROM jobs
    WHERE jobs.id = new.job_id
        AND slot_us = new.slot_us AND job_id = new.job_id AND trigger_id = new.trigger_id;
END;

-- The last cause of waiting that a node has named for the run, such as 'rate'. NULL = none.
ALTER TABLE runs ADD COLUMN waited_for TEXT;

-- The lanes whose runs a node can't start now. Lane 0 stands for all lanes of a project, and
-- project 0 for all projects. Release 1.3 reads `blocked_lines` instead.
CREATE TABLE blocked_lanes (
    project_id   INTEGER NOT NULL,
    needs_worker INTEGER NOT NULL,
    lane         INTEGER NOT NULL,
    node         TEXT NOT NULL,
    cause        TEXT NOT NULL,  -- as in runs.waited_for
    PRIMARY KEY (project_id, needs_worker, lane, node)
) STRICT, WITHOUT ROWID;
