-- A claim visits each job of its shared limits only if a retry is queued. The function's arguments
-- and results stay the same, so older nodes can call it.

-- Whether a queued run has a place under max_running and under the shared limits of its locked job.
-- NULL = another session has locked the limits. The rule is in stores/places.py.
CREATE OR REPLACE FUNCTION has_place_1(p_job jobs, p_run runs, p_now bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    is_first boolean := p_run.attempt = 1;
    soon bigint := p_now + 1000000;  -- SOON_US
    -- The test message of an alert doesn't wait for the alert's other messages.
    is_test boolean := p_job.line = 1 AND p_run.cause = 'manual' AND p_run.parent = ''
        AND p_run.input IS NULL;
    counts_retries boolean;
BEGIN
    IF p_job.max_active IS NOT NULL AND NOT is_test THEN
        IF p_job.max_active <= (SELECT count(*) FROM runs r
                WHERE r.job_id = p_job.id AND r.state IN ('claimed', 'running')
                AND (is_first OR NOT (r.state = 'claimed' AND r.attempt > 1 AND r.due_us > soon)))
            + (SELECT count(*) FROM runs r
                WHERE is_first AND r.job_id = p_job.id AND r.state = 'queued' AND r.attempt > 1)
            + (SELECT count(*) FROM lingering g WHERE g.job_id = p_job.id
                AND g.node IN (SELECT n.id FROM nodes n WHERE n.state NOT IN ('dead', 'left')))
        THEN
            RETURN false;
        END IF;
    END IF;
    IF NOT p_job.limited THEN
        RETURN true;
    END IF;
    PERFORM 1 FROM counters WHERE name = 'limits' FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    -- Not EXISTS, which may read the whole table instead of the index.
    counts_retries := is_first AND (SELECT min(r.job_id) FROM runs r
        WHERE r.state = 'queued' AND r.attempt > 1) IS NOT NULL;
    RETURN NOT EXISTS (SELECT 1 FROM job_limits l WHERE l.job_id = p_job.id
        AND coalesce((SELECT m.most FROM limits m WHERE m.project_id = l.project_id
            AND m.name = l.name), 1)
        <= (SELECT count(*) FROM job_limits u JOIN runs r ON r.job_id = u.job_id
                AND r.state IN ('claimed', 'running')
            WHERE u.project_id = l.project_id AND u.name = l.name
                AND (is_first OR NOT (r.state = 'claimed' AND r.attempt > 1 AND r.due_us > soon)))
        -- Not a join: with outdated statistics, it would compare every job with every retry.
        + (SELECT coalesce(sum((SELECT count(*) FROM runs r WHERE r.job_id = u.job_id
                AND r.state = 'queued' AND r.attempt > 1
                AND (SELECT may_start_3(j, r) FROM jobs j WHERE j.id = r.job_id))), 0)
            FROM job_limits u
            WHERE counts_retries AND u.project_id = l.project_id AND u.name = l.name)
        + (SELECT count(*) FROM lingering g
            JOIN lingering_limits k USING (slot_us, job_id, trigger_id, attempt)
            WHERE g.project_id = l.project_id AND k.name = l.name
                AND g.node IN (SELECT n.id FROM nodes n WHERE n.state NOT IN ('dead', 'left'))));
END
$$;
