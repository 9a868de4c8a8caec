-- Queued runs wait in lanes, such as one for each destination, so that a node can pass over a lane
-- that is full. Different destinations can have the same `line`, so `lane_hash` extends it: the
-- number of a lane is lane_hash * 65536 + line. Release 1.3 leaves the hash at 0, and a node
-- corrects that when the job's runs wait.
ALTER TABLE jobs ADD COLUMN lane_hash bigint NOT NULL DEFAULT 0;

-- The lanes whose runs a node can't start now. Lane 0 stands for all lanes of a project, and
-- project 0 for all projects. Release 1.3 reads `blocked_lines` instead.
CREATE TABLE blocked_lanes (
    project_id   bigint NOT NULL,
    needs_worker boolean NOT NULL,
    lane         bigint NOT NULL,
    node         text NOT NULL,
    cause        text NOT NULL,  -- as in runs.waited_for
    PRIMARY KEY (project_id, needs_worker, lane, node)
);
