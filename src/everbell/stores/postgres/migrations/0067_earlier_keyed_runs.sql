-- The runs that had started when their key was requested again. Cancelling the key still ends them.
CREATE TABLE earlier_keyed_runs (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    key text COLLATE "C" NOT NULL,
    slot_us bigint NOT NULL,
    trigger_id text COLLATE "C" NOT NULL,
    PRIMARY KEY (job_id, key, slot_us, trigger_id)
);
CREATE INDEX earlier_keyed_runs_by_age ON earlier_keyed_runs (slot_us);
