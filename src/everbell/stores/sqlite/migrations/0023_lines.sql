-- Queued runs wait in lines, such as one for each destination, so that a node can pass over a line
-- that is blocked. 0 = an earlier release has stored the job; a node corrects that when runs wait.
ALTER TABLE jobs ADD COLUMN line INTEGER NOT NULL DEFAULT 0;
ALTER TABLE runs ADD COLUMN line INTEGER NOT NULL DEFAULT 0;
CREATE INDEX runs_in_line ON runs (project_id, line, due_us) WHERE state = 'queued';

CREATE TRIGGER join_line AFTER INSERT ON runs WHEN new.state = 'queued' BEGIN
    UPDATE runs SET line = coalesce((SELECT line FROM jobs WHERE id = new.job_id), 0)
    WHERE slot_us = new.slot_us AND job_id = new.job_id AND trigger_id = new.trigger_id;
END;

-- The lines whose runs a node can't start now.
CREATE TABLE blocked_lines (
    project_id INTEGER NOT NULL,
    line       INTEGER NOT NULL,
    node       TEXT NOT NULL,
    obstacle   TEXT NOT NULL,  -- breaker, connections, rate or threads
    PRIMARY KEY (project_id, line, node)
) STRICT, WITHOUT ROWID;

-- Work that still runs on a node: a thread past its timeout, or a run of a deleted job. It counts
-- for overlap and shared limits while the node lives. It outlives its job, so it has no foreign key.
CREATE TABLE lingering (
    slot_us          INTEGER NOT NULL,
    job_id           INTEGER NOT NULL,
    trigger_id       TEXT NOT NULL,
    attempt          INTEGER NOT NULL,
    node             TEXT NOT NULL,
    project_id       INTEGER NOT NULL,
    job_name         TEXT NOT NULL,
    started_us       INTEGER NOT NULL,
    cause            TEXT NOT NULL,  -- thread or job_deleted
    cancel_requested INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt)
) STRICT, WITHOUT ROWID;

CREATE TABLE lingering_limits (
    slot_us    INTEGER NOT NULL,
    job_id     INTEGER NOT NULL,
    trigger_id TEXT NOT NULL,
    attempt    INTEGER NOT NULL,
    name       TEXT NOT NULL,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt, name),
    FOREIGN KEY (job_id, slot_us, trigger_id, attempt) REFERENCES lingering ON DELETE CASCADE
) STRICT, WITHOUT ROWID;
