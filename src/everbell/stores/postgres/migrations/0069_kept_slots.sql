-- The old slots whose runs outlast the history. `is_undone` is false if they only stay for the sake
-- of another slot, as the run before a failed follower does.
CREATE TABLE kept_slots (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    slot_us bigint NOT NULL,
    is_undone boolean NOT NULL,
    PRIMARY KEY (job_id, slot_us, is_undone)
);
