-- The encrypted definition of the last deleted job of each name, for `job undelete`.
CREATE TABLE deleted_jobs (
    job_id INTEGER PRIMARY KEY,
    uuid TEXT NOT NULL,
    project_id INTEGER NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    name TEXT NOT NULL,
    deleted_us INTEGER NOT NULL,
    key_id TEXT NOT NULL,
    sealed BLOB NOT NULL
) STRICT;

CREATE UNIQUE INDEX deleted_jobs_by_name ON deleted_jobs (name, project_id);
CREATE INDEX deleted_jobs_by_uuid ON deleted_jobs (uuid);
CREATE INDEX deleted_jobs_by_project ON deleted_jobs (project_id, deleted_us, job_id);
CREATE INDEX deleted_jobs_by_age ON deleted_jobs (deleted_us, job_id);

-- Each deletion looks for the jobs that start the deleted one, which must not read all definitions.
CREATE INDEX definitions_then ON definitions (job_id) WHERE definition LIKE '%"then":[{%';
