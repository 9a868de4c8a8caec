-- The deleted jobs that may still have ended runs, attempts or output.
CREATE TABLE job_cleanups (
    job_id bigint PRIMARY KEY
);
