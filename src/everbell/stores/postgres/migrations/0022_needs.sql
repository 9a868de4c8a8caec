-- Finds the jobs that need others, without reading every definition.
CREATE INDEX definitions_needs ON definitions (owner_id, job_id)
    WHERE strpos(definition, '"needs":{"jobs":[') > 0;
