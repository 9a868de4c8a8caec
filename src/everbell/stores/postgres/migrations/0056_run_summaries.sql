-- What remains of a job's last results after their history has expired. The columns are those of
-- `runs`, without any text that a person or an action has written.
CREATE TABLE run_summaries (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id text COLLATE "C" NOT NULL,
    project_id bigint NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    cause text NOT NULL,
    reason text NOT NULL,  -- only its code
    due_us bigint NOT NULL,
    started_us bigint,
    finished_us bigint,
    code bigint,
    until_us bigint,
    slots bigint NOT NULL,
    work_slot_us bigint,  -- the planned slot whose work the run attempted; NULL = none
    PRIMARY KEY (job_id, slot_us, trigger_id)
);
