-- Finds the jobs that need others, without reading every definition.
CREATE INDEX definitions_needs ON definitions (job_id)
    WHERE instr(definition, '"needs":{"jobs":[') > 0;
