-- Queued runs of each project. Not created with the change of jobs in 0008, because nodes lock both
-- tables in one transaction and could deadlock with the migration. Some databases already have it.
CREATE INDEX IF NOT EXISTS runs_queued_of ON runs (project_id, due_us, slot_us, job_id, trigger_id)
    WHERE state = 'queued';
