-- The latest run that an application has requested with its own key, such as `customer-7`.
CREATE TABLE keyed_runs (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    key text COLLATE "C" NOT NULL,
    slot_us bigint NOT NULL,
    trigger_id text COLLATE "C" NOT NULL,
    changed_us bigint NOT NULL,  -- when the key was last requested or cancelled
    check_us bigint NOT NULL,  -- when this time leaves the history, the run may have left it too
    PRIMARY KEY (job_id, key)
);
CREATE INDEX keyed_runs_by_run ON keyed_runs (slot_us, job_id, trigger_id);
CREATE INDEX keyed_runs_to_check ON keyed_runs (check_us);

-- The sum of a project's amounts is an upper bound of its future runs.
CREATE TABLE future_counts (
    project_id bigint NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    part bigint NOT NULL,  -- 0 has the correction from the last exact count
    amount bigint NOT NULL,
    counted_us bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (project_id, part)
);
