-- Queues the followers of all results that store_results_fast stores in the same statement. That
-- function stores all or none, so no follower of a stale result is queued.
CREATE FUNCTION queue_followers_fast(
    p_now bigint,
    p_followers jsonb  -- a list of `NewRun` (domain/run.py), which isn't empty
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    any_job bigint := p_followers #>> '{0,key,job_id}';
    locked_jobs bigint[] := lock_job_and_followers(any_job, p_followers);
BEGIN
    IF locked_jobs IS NULL THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
    PERFORM queue_followers(p_now, p_followers, locked_jobs);
END
$$;
