-- The runs that had started when their key was requested again. Cancelling the key still ends them.
CREATE TABLE earlier_keyed_runs (
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    key TEXT NOT NULL,
    slot_us INTEGER NOT NULL,
    trigger_id TEXT NOT NULL,
    PRIMARY KEY (job_id, key, slot_us, trigger_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX earlier_keyed_runs_by_age ON earlier_keyed_runs (slot_us);
