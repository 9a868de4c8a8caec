-- Queued runs by the time from which they count as waiting: 0, or the time that a future run was
-- requested for. Searches for waiting runs needn't read the future ones.
CREATE INDEX runs_by_waiting_from
    ON runs ((CASE WHEN substr(trigger_id, 1, 3) = 'at-' THEN slot_us ELSE 0 END), due_us,
        slot_us, job_id, trigger_id)
    WHERE state = 'queued';

-- A skipped run can stay in this table for a while. The search for it must not pass future runs.
CREATE INDEX runs_skipped ON runs (job_id, slot_us, trigger_id) WHERE state = 'skipped';
