-- Ordinary decisions: one claim each, for different jobs. A job is missing in the result if it has
-- changed since its decision, or if another session has locked it. After EB001 or a unique violation,
-- nothing was done, and the decisions need decide_3.
CREATE FUNCTION decide_fast_5(
    p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[],
    p_next bigint[], p_slot bigint[], p_due bigint[], p_cause text[], p_most bigint[],
    OUT won_jobs bigint[], OUT tokens bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    locked bigint[];
    skipped bigint[] := '{}';
    over_limit boolean;
    first_slot bigint;
    last_slot bigint;
    first_job bigint;
    last_job bigint;
BEGIN
    IF NOT may_claim_4() THEN
        RETURN;
    END IF;
    -- 1. Lock the jobs first, so that the next statement sees everything that was committed before.
    locked := ARRAY(SELECT id FROM jobs WHERE id = ANY (p_job) FOR NO KEY UPDATE SKIP LOCKED);
    IF cardinality(locked) < cardinality(p_job) THEN
        skipped := ARRAY(SELECT unnest(p_job) EXCEPT SELECT unnest(locked));
    END IF;
    -- 2. Move the cursors of unchanged jobs, and claim. ON CONFLICT would look up each key twice.
    WITH moved AS (
        UPDATE jobs j SET next_slot_us = a.next_us
        FROM unnest(p_job, p_version, p_cursor, p_next, p_slot, p_due, p_cause, p_most)
            AS a (job, version, cursor_us, next_us, slot, due, cause, most)
        WHERE j.id = ANY (ARRAY[a.job]) AND a.job <> ALL (skipped) AND j.version = a.version
            AND j.next_slot_us = a.cursor_us AND j.enabled AND j.parked || '' = ''
            AND j.quarantined = '' AND j.held = 0
        RETURNING j.id, j.project_id, j.version, a.slot, a.due, a.cause, a.most
    ), claimed AS (
        INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, token,
            node, due_us, claimed_us)
        SELECT m.slot, m.id, '', m.project_id, m.version, 'claimed', m.cause, nextval('fence'),
            p_node, m.due, p_now
        FROM moved m
        WHERE m.most IS NULL OR m.most > (SELECT count(*) FROM runs r WHERE r.job_id = m.id
            AND r.state IN ('claimed', 'running'))
        RETURNING slot_us, job_id, token
    )
    SELECT array_agg(job_id), array_agg(token), count(*) <> (SELECT count(*) FROM moved),
        min(slot_us), max(slot_us), min(job_id), max(job_id)
    INTO won_jobs, tokens, over_limit, first_slot, last_slot, first_job, last_job
    FROM claimed;
    IF over_limit THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
    -- 3. Look for ended runs of these slots. Only now, because a run may have ended and moved there
    -- meanwhile. In a burst, one lookup usually shows that there are none.
    IF first_slot = last_slot AND NOT EXISTS (SELECT FROM ended_runs WHERE slot_us = first_slot
            AND job_id BETWEEN first_job AND last_job) THEN
        RETURN;
    END IF;
    -- The bounds exclude days that can't have them.
    PERFORM 1 FROM unnest(p_job, p_slot) AS a (job, slot) CROSS JOIN LATERAL (
        SELECT 1 FROM ended_runs e WHERE e.slot_us = a.slot AND e.job_id = a.job
            AND e.trigger_id = '' AND e.slot_us BETWEEN first_slot AND last_slot LIMIT 1) x
    LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
END
$$;
