-- The old slots whose runs outlast the history. `is_undone` is 0 if they only stay for the sake of
-- another slot, as the run before a failed follower does.
CREATE TABLE kept_slots (
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    slot_us INTEGER NOT NULL,
    is_undone INTEGER NOT NULL,
    PRIMARY KEY (job_id, slot_us, is_undone)
) STRICT, WITHOUT ROWID;
