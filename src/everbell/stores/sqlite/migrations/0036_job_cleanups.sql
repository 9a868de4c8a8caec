-- The deleted jobs that still have ended runs, attempts or output. Those are deleted in batches.
CREATE TABLE job_cleanups (
    job_id INTEGER PRIMARY KEY
) STRICT;
