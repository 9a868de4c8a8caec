-- What remains of a job's last results after their history has expired. The columns are those of
-- `runs`, without any text that a person or an action has written.
CREATE TABLE run_summaries (
    slot_us INTEGER NOT NULL,
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id TEXT NOT NULL,
    project_id INTEGER NOT NULL,
    version INTEGER NOT NULL,
    state TEXT NOT NULL,
    cause TEXT NOT NULL,
    reason TEXT NOT NULL,  -- only its code
    due_us INTEGER NOT NULL,
    started_us INTEGER,
    finished_us INTEGER,
    code INTEGER,
    until_us INTEGER,
    slots INTEGER NOT NULL,
    work_slot_us INTEGER,  -- the planned slot whose work the run attempted; NULL = none
    PRIMARY KEY (job_id, slot_us, trigger_id)
) STRICT, WITHOUT ROWID;
