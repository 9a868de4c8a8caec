-- Queued runs wait in lines, such as one for each destination, so that a node can pass over a line
-- that is blocked. 0 = an earlier release has stored the job; a node corrects that when runs wait.
ALTER TABLE jobs ADD COLUMN line bigint NOT NULL DEFAULT 0;

-- The lines whose runs a node can't start now.
CREATE TABLE blocked_lines (
    project_id bigint NOT NULL,
    line       bigint NOT NULL,
    node       text NOT NULL,
    obstacle   text NOT NULL,  -- breaker, connections, rate or threads
    PRIMARY KEY (project_id, line, node)
);

-- Work that still runs on a node: a thread past its timeout, or a run of a deleted job. It counts
-- for overlap and shared limits while the node lives. It outlives its job, so it has no foreign key.
CREATE TABLE lingering (
    slot_us          bigint NOT NULL,
    job_id           bigint NOT NULL,
    trigger_id       text NOT NULL,
    attempt          bigint NOT NULL,
    node             text NOT NULL,
    project_id       bigint NOT NULL,
    job_name         text NOT NULL,
    started_us       bigint NOT NULL,
    cause            text NOT NULL,  -- thread or job_deleted
    cancel_requested boolean NOT NULL DEFAULT false,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt)
);

CREATE TABLE lingering_limits (
    slot_us    bigint NOT NULL,
    job_id     bigint NOT NULL,
    trigger_id text NOT NULL,
    attempt    bigint NOT NULL,
    name       text NOT NULL,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt, name),
    FOREIGN KEY (job_id, slot_us, trigger_id, attempt) REFERENCES lingering ON DELETE CASCADE
);
