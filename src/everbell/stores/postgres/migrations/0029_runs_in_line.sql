-- A queued run has the line of its job. `runs` has only unfinished runs, so its index is small.
LOCK TABLE ledger;  -- the view before its tables, in the order in which readers lock them
ALTER TABLE runs ADD COLUMN line bigint NOT NULL DEFAULT 0;
ALTER TABLE ended_runs ADD COLUMN line bigint;  -- unused: functions move whole rows there
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;
CREATE INDEX runs_in_line ON runs (project_id, line, due_us, slot_us, job_id, trigger_id)
    WHERE state = 'queued';

CREATE FUNCTION join_line() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.line := coalesce((SELECT line FROM everbell.jobs WHERE id = NEW.job_id), 0);
    RETURN NEW;
END
$$;
CREATE TRIGGER join_line BEFORE INSERT OR UPDATE OF state ON runs
    FOR EACH ROW WHEN (NEW.state = 'queued') EXECUTE FUNCTION join_line();
