-- The encrypted definition of the last deleted job of each name, for `job undelete`.
CREATE TABLE deleted_jobs (
    job_id bigint PRIMARY KEY,
    uuid text COLLATE "C" NOT NULL,
    project_id bigint NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    name text COLLATE "C" NOT NULL,
    deleted_us bigint NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL
);

CREATE UNIQUE INDEX deleted_jobs_by_name ON deleted_jobs (name, project_id);
CREATE INDEX deleted_jobs_by_uuid ON deleted_jobs (uuid);
CREATE INDEX deleted_jobs_by_project ON deleted_jobs (project_id, deleted_us, job_id);
CREATE INDEX deleted_jobs_by_age ON deleted_jobs (deleted_us, job_id);

-- Each deletion looks for the jobs that start the deleted one, which must not read all definitions.
CREATE INDEX definitions_then ON definitions (job_id) WHERE definition LIKE '%"then":[{%';
