-- A job that has left its file is retired while `retired_version` equals `version`. So a change by
-- a release that doesn't know these columns makes it an ordinary job again.
ALTER TABLE jobs ADD COLUMN retired_version bigint NOT NULL DEFAULT 0;
ALTER TABLE jobs ADD COLUMN was_enabled boolean NOT NULL DEFAULT false;
CREATE INDEX jobs_retired ON jobs (id) WHERE retired_version <> 0;

-- Several deleted jobs may have had the same name.
DROP INDEX deleted_jobs_by_name;
CREATE INDEX deleted_jobs_by_name ON deleted_jobs (name, project_id);
