-- Claims that didn't start return to the queue, each with a reason, or end if their job is disabled.
-- They may be marked as running, because an at_most_once run stores its start first.
-- Returns the positions (from 1) of those that another session has locked.
CREATE OR REPLACE FUNCTION hand_back_3(p_now bigint, p_slot bigint[], p_job bigint[],
    p_trigger text[], p_attempt bigint[], p_token bigint[], p_reason text[]) RETURNS bigint[]
LANGUAGE plpgsql AS $$
BEGIN
    WITH locked AS MATERIALIZED (
        SELECT a.*, NOT j.enabled AND r.attempt = 1 AND r.cause <> 'manual' AS over
        FROM unnest(p_slot, p_job, p_trigger, p_attempt, p_token, p_reason)
            AS a (slot, job, trigger, attempt, token, reason)
        JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger
            AND r.attempt = a.attempt AND r.token = a.token
            AND r.state || '' IN ('claimed', 'running')
        JOIN jobs j ON j.id = r.job_id
        FOR NO KEY UPDATE OF r, j SKIP LOCKED
    )
    UPDATE runs r SET node = '', claimed_us = NULL, started_us = NULL,
        state = CASE WHEN over THEN 'skipped' ELSE 'queued' END,
        reason = CASE WHEN over THEN 'disabled' ELSE a.reason END,
        finished_us = CASE WHEN over THEN p_now END
    FROM locked a
    WHERE r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger;
    RETURN ARRAY(SELECT a.place FROM unnest(p_slot, p_job, p_trigger, p_attempt, p_token)
            WITH ORDINALITY AS a (slot, job, trigger, attempt, token, place)
        JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger
            AND r.attempt = a.attempt AND r.token = a.token
            AND r.state || '' IN ('claimed', 'running'));
END
$$;
