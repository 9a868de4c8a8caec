-- The run of `run-instead`, whose trigger id begins with `i`, waits while its job is disabled or
-- parked. Nodes of the previous release call the function as before.
CREATE OR REPLACE FUNCTION may_start_3(j jobs, r runs) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT (j.held = 0 OR r.attempt > r.crashes + 1 AND NOT pauses_retries_1(j))
        AND j.quarantined = ''
        AND (r.attempt > 1
            OR (r.cause = 'manual' AND r.trigger_id NOT LIKE 'at-%' AND r.trigger_id NOT LIKE 'i%')
            OR (j.enabled AND j.parked = ''))
$$;
