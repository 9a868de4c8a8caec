-- The pass of a backfill that has queued the run. `pass_us` is NULL for any other run.
ALTER TABLE run_links ADD COLUMN pass_us INTEGER;
ALTER TABLE run_links ADD COLUMN pass_job_id INTEGER;
ALTER TABLE run_links ADD COLUMN pass_reason TEXT;
ALTER TABLE run_links ADD COLUMN pass_repeats INTEGER;
CREATE INDEX run_links_of_pass ON run_links (pass_job_id, pass_us) WHERE pass_us IS NOT NULL;
CREATE INDEX run_links_in_passes ON run_links (job_id) WHERE pass_us IS NOT NULL;
