-- The version of the job whose schedule gives the run its period; NULL = that of its first run.
ALTER TABLE run_links ADD COLUMN period_version bigint;
