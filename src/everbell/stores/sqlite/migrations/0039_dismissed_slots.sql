-- The slots of a job, both ends included, that `failed dismiss` has taken off the failed work.
CREATE TABLE dismissed_slots (
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    first_us INTEGER NOT NULL,
    last_us INTEGER NOT NULL,
    at_us INTEGER NOT NULL,  -- a run that ends after this time isn't dismissed
    PRIMARY KEY (job_id, first_us, last_us, at_us)
) STRICT, WITHOUT ROWID;
CREATE INDEX dismissed_slots_by_age ON dismissed_slots (at_us);
