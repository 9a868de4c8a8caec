-- Whether a key or a person of one project chose the job's address, or the secret's value. Such a
-- job calls no private address, except on the hosts of its project.
ALTER TABLE jobs ADD COLUMN is_confined boolean NOT NULL DEFAULT false;
ALTER TABLE deleted_jobs ADD COLUMN is_confined boolean NOT NULL DEFAULT false;
ALTER TABLE secrets ADD COLUMN is_confined boolean NOT NULL DEFAULT false;

-- A project of an earlier release has no row until a node has listed the hosts that its jobs call.
CREATE TABLE host_lists (
    project_id bigint PRIMARY KEY REFERENCES projects (id) ON DELETE CASCADE,
    revision bigint NOT NULL  -- after a change, it is the highest of all projects
);
CREATE INDEX host_lists_by_revision ON host_lists (revision);

CREATE TABLE private_hosts (
    project_id bigint NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    host text NOT NULL,  -- name:port, or a name for all its ports
    PRIMARY KEY (project_id, host)
);
