-- Each lookup by key gets a form that doesn't depend on statistics: see postgres/lookups.py.
-- The functions keep their arguments and results, so nodes of the previous release use them too.

-- The unfinished runs of a job, as in Dialect.runs_of_job. The planner inlines this function, so
-- the caller's conditions choose among the indexes that begin with the job.
CREATE FUNCTION runs_of_job(p_job_id bigint) RETURNS SETOF runs LANGUAGE sql STABLE AS $$
    SELECT * FROM runs WHERE job_id BETWEEN p_job_id AND p_job_id ORDER BY job_id
$$;

-- The claimed and running runs of all jobs that share a limit.
CREATE FUNCTION active_runs_of_limit(p_limit job_limits) RETURNS SETOF runs
LANGUAGE plpgsql STABLE AS $$
DECLARE
    many_jobs constant int := 200;  -- as in stores/places.py
BEGIN
    IF EXISTS (
        SELECT FROM job_limits WHERE project_id = p_limit.project_id AND name = p_limit.name
        OFFSET many_jobs
    ) THEN
        RETURN QUERY SELECT r.* FROM runs r
        WHERE r.state IN ('claimed', 'running') AND (
            SELECT true FROM job_limits
            WHERE (project_id, name, job_id) = (p_limit.project_id, p_limit.name, r.job_id)
        );
    ELSE
        RETURN QUERY SELECT r.* FROM job_limits member CROSS JOIN runs_of_job(member.job_id) r
        WHERE member.project_id = p_limit.project_id AND member.name = p_limit.name
        AND r.state IN ('claimed', 'running');
    END IF;
END
$$;

-- Stores a node's decisions about slots. This is the claim: the node whose row is inserted under
-- the key (slot, job) performs the run. The decision for a job is stored whole, or not at all.
CREATE OR REPLACE FUNCTION decide_slots(
    p_node text,
    p_now bigint,
    -- One item for each job.
    p_job_ids bigint[],
    p_versions bigint[],  -- as the node has read them
    p_cursors bigint[],  -- the first undecided slots, as the node has read them
    p_next_cursors bigint[],
    p_quarantines text[],  -- why the job can't be planned; '' = it can
    p_range_ends bigint[],  -- the end of the job's last range; 0 = no range
    -- One item for each slot that the node wants to run.
    p_claim_job_ids bigint[],
    p_claim_slots bigint[],
    p_claim_dues bigint[],
    p_claim_causes text[],
    p_claim_max_active bigint[],  -- NULL = no limit
    -- One item for each mark: a slot, or a range of slots, that is skipped, missed or queued.
    p_mark_job_ids bigint[],
    p_mark_slots bigint[],
    p_mark_range_ends bigint[],  -- NULL = a single slot
    p_mark_counts bigint[],
    p_mark_states text[],
    p_mark_causes text[],
    p_mark_reasons text[],
    p_mark_dues bigint[],  -- NULL = at the slot
    p_mark_waited_for text[],
    p_failed_work jsonb,  -- the marks for add_failed_work
    -- The jobs whose decisions were refused in step 1, 3 or 4.
    OUT stale_jobs bigint[],
    OUT blocked_jobs bigint[],
    OUT overlapping_jobs bigint[],
    -- One item for each claimed run.
    OUT won_jobs bigint[],
    OUT won_slots bigint[],
    OUT won_tokens bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    locked_jobs bigint[] := '{}';
    refused_jobs bigint[];
    repeated_claims bigint[];
BEGIN
    -- 1. Lock the jobs that are still as the node has read them. While a job is locked, none of its
    -- slots gets a row, and none of its runs is claimed or returns to the queue.
    IF may_claim() THEN
        locked_jobs := ARRAY(
            SELECT j.id
            FROM unnest(p_job_ids, p_versions, p_cursors) AS given (job_id, version, cursor_us)
            CROSS JOIN LATERAL (
                SELECT id FROM jobs WHERE id = given.job_id
                AND version = given.version  -- the job wasn't edited
                AND next_slot_us = given.cursor_us  -- no other node has decided these slots
                -- Stopping a job takes effect at once, even if a node has planned it already.
                AND enabled AND parked || '' = '' AND quarantined = '' AND held = 0
                OFFSET 0 FOR NO KEY UPDATE SKIP LOCKED
            ) j
        );
    END IF;
    stale_jobs := ARRAY(SELECT unnest(p_job_ids) EXCEPT SELECT unnest(locked_jobs));

    -- 2. Find the claims of slots that have a row already, such as one that a person has skipped.
    -- These claims create no run, and need no place.
    repeated_claims := ARRAY(
        SELECT claim.number
        FROM unnest(p_claim_job_ids, p_claim_slots)
            WITH ORDINALITY AS claim (job_id, slot_us, number)
        WHERE (
            SELECT true FROM ledger r
            WHERE r.slot_us = claim.slot_us AND r.job_id = claim.job_id AND r.trigger_id = ''
            LIMIT 1
        )
    );

    -- 3. Refuse the jobs that would have too many runs at once.
    blocked_jobs := ARRAY(
        SELECT DISTINCT claim.job_id
        FROM (
            SELECT *, row_number() OVER (PARTITION BY job_id ORDER BY number) AS new_runs
            FROM unnest(p_claim_job_ids, p_claim_max_active)
                WITH ORDINALITY AS given (job_id, max_active, number)
            WHERE number <> ALL (repeated_claims) AND job_id <> ALL (stale_jobs)
        ) claim
        WHERE claim.max_active IS NOT NULL
        AND claim.max_active < claim.new_runs + (
            SELECT count(*) FROM runs_of_job(claim.job_id) r
            WHERE r.state IN ('claimed', 'running')
        ) + (
            -- A queued retry keeps its place (stores/places.py).
            SELECT count(*) FROM runs_of_job(claim.job_id) r
            WHERE r.state = 'queued' AND r.attempt > 1
        )
    );
    refused_jobs := stale_jobs || blocked_jobs;

    -- 4. Refuse the jobs with a range that contains a decided slot, which would count twice.
    overlapping_jobs := ARRAY(
        SELECT DISTINCT mark.job_id
        FROM unnest(p_mark_job_ids, p_mark_slots, p_mark_range_ends)
            AS mark (job_id, slot_us, until_us)
        WHERE mark.until_us IS NOT NULL
        AND mark.job_id <> ALL (refused_jobs)
        AND (
            SELECT true FROM ledger r
            WHERE r.job_id = mark.job_id AND r.trigger_id = ''
            AND r.slot_us BETWEEN mark.slot_us AND mark.until_us
            LIMIT 1
        )
    );
    refused_jobs := refused_jobs || overlapping_jobs;

    -- 5. Store the marks. Skipped and missed slots have ended, so they go straight to ended_runs.
    WITH new_marks AS MATERIALIZED (
        SELECT mark.*, j.project_id, j.version
        FROM unnest(
            p_mark_job_ids, p_mark_slots, p_mark_range_ends, p_mark_counts, p_mark_states,
            p_mark_causes, p_mark_reasons, p_mark_dues, p_mark_waited_for
        ) AS mark (job_id, slot_us, until_us, slots, state, cause, reason, due_us, waited_for)
        CROSS JOIN LATERAL (SELECT * FROM jobs WHERE id = mark.job_id OFFSET 0) j
        WHERE mark.job_id <> ALL (refused_jobs)
        -- ON CONFLICT sees only one of the two tables.
        AND (
            SELECT true FROM ledger r
            WHERE r.slot_us = mark.slot_us AND r.job_id = mark.job_id AND r.trigger_id = ''
            LIMIT 1
        ) IS NULL
    ), queued AS (
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
            due_us, waited_for
        )
        SELECT slot_us, job_id, '', project_id, version, state, cause, reason,
            coalesce(due_us, slot_us), waited_for
        FROM new_marks WHERE state = 'queued'
        ON CONFLICT DO NOTHING
    )
    INSERT INTO ended_runs (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots
    )
    SELECT slot_us, job_id, '', project_id, version, state, cause, reason,
        slot_us, p_now, until_us, slots
    FROM new_marks WHERE state <> 'queued'
    ON CONFLICT DO NOTHING;

    -- 6. Claim. Each run gets a new fencing token, without which its result is rejected.
    WITH claimed AS (
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause,
            token, node, due_us, claimed_us
        )
        SELECT claim.slot_us, claim.job_id, '', j.project_id, j.version, 'claimed', claim.cause,
            nextval('fence'), p_node, claim.due_us, p_now
        FROM unnest(p_claim_job_ids, p_claim_slots, p_claim_dues, p_claim_causes)
            WITH ORDINALITY AS claim (job_id, slot_us, due_us, cause, number)
        CROSS JOIN LATERAL (SELECT * FROM jobs WHERE id = claim.job_id OFFSET 0) j
        WHERE claim.job_id <> ALL (refused_jobs) AND claim.number <> ALL (repeated_claims)
        RETURNING job_id, slot_us, token
    )
    SELECT
        coalesce(array_agg(job_id), '{}'),
        coalesce(array_agg(slot_us), '{}'),
        coalesce(array_agg(token), '{}')
    INTO won_jobs, won_slots, won_tokens
    FROM claimed;

    -- 7. Move the cursors. A quarantined job keeps its cursor, because its slots aren't decided.
    UPDATE jobs j SET
        quarantined = given.quarantine,
        next_slot_us = CASE given.quarantine WHEN '' THEN given.next_us ELSE j.next_slot_us END,
        updated_us = CASE given.quarantine WHEN '' THEN j.updated_us ELSE p_now END,
        ranged_until_us = greatest(j.ranged_until_us, given.range_end_us)
    FROM unnest(p_job_ids, p_next_cursors, p_quarantines, p_range_ends)
        AS given (job_id, next_us, quarantine, range_end_us)
    WHERE j.ctid = (SELECT ctid FROM jobs WHERE id = given.job_id)
    AND given.job_id <> ALL (refused_jobs);

    PERFORM add_failed_work(p_failed_work, p_updates_last_run => false);
END
$$;

-- The fast path of decide_slots, for the usual batch: one claim for each job, and no marks.
-- Stale jobs are missing in the result. Both arrays are NULL if no run was claimed.
CREATE OR REPLACE FUNCTION decide_slots_fast(
    p_node text,
    p_now bigint,
    p_job_ids bigint[],
    p_versions bigint[],
    p_cursors bigint[],
    p_next_cursors bigint[],
    p_slots bigint[],
    p_dues bigint[],
    p_causes text[],
    p_max_active bigint[],
    OUT won_jobs bigint[],
    OUT won_tokens bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    locked_jobs bigint[];
    busy_jobs bigint[] := '{}';
    has_blocked_job boolean;
    first_slot bigint;
    last_slot bigint;
    first_job bigint;
    last_job bigint;
BEGIN
    IF NOT may_claim() THEN
        RETURN;
    END IF;

    -- 1. Lock the jobs. The list of the others is usually empty, and so is faster to search.
    locked_jobs := ARRAY(
        SELECT id FROM jobs WHERE id = ANY (p_job_ids) FOR NO KEY UPDATE SKIP LOCKED
    );
    IF cardinality(locked_jobs) < cardinality(p_job_ids) THEN
        busy_jobs := ARRAY(SELECT unnest(p_job_ids) EXCEPT SELECT unnest(locked_jobs));
    END IF;

    -- 2. Move the cursors, and claim. If a slot has a row in `runs`, the unique violation sends the
    -- caller to decide_slots. ON CONFLICT would look up each key twice.
    WITH moved AS (
        UPDATE jobs j SET next_slot_us = given.next_us
        FROM unnest(
            p_job_ids, p_versions, p_cursors, p_next_cursors, p_slots, p_dues, p_causes,
            p_max_active
        ) AS given (job_id, version, cursor_us, next_us, slot_us, due_us, cause, max_active)
        WHERE j.ctid = (SELECT ctid FROM jobs WHERE id = given.job_id)
        AND given.job_id <> ALL (busy_jobs)
        AND j.version = given.version  -- the job wasn't edited
        AND j.next_slot_us = given.cursor_us  -- no other node has decided the slot
        -- Stopping a job takes effect at once, even if a node has planned it already.
        AND j.enabled AND j.parked || '' = '' AND j.quarantined = '' AND j.held = 0
        RETURNING given.*, j.project_id
    ), claimed AS (
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause,
            token, node, due_us, claimed_us
        )
        SELECT slot_us, job_id, '', project_id, version, 'claimed', cause,
            nextval('fence'), p_node, due_us, p_now
        FROM moved
        WHERE max_active IS NULL OR max_active > (
            SELECT count(*) FROM runs_of_job(moved.job_id) r
            WHERE r.state IN ('claimed', 'running')
        ) + (
            -- A queued retry keeps its place (stores/places.py).
            SELECT count(*) FROM runs_of_job(moved.job_id) r
            WHERE r.state = 'queued' AND r.attempt > 1
        )
        RETURNING slot_us, job_id, token
    )
    SELECT array_agg(job_id), array_agg(token), count(*) < (SELECT count(*) FROM moved),
        min(slot_us), max(slot_us), min(job_id), max(job_id)
    INTO won_jobs, won_tokens, has_blocked_job,
        first_slot, last_slot, first_job, last_job
    FROM claimed;
    IF has_blocked_job THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;

    -- 3. Check that none of the slots has ended already. This comes last, because a run may move to
    -- ended_runs at any time. In a burst, all jobs have the same slot, and one lookup is enough.
    IF first_slot = last_slot AND NOT EXISTS (
        SELECT FROM ended_runs WHERE slot_us = first_slot AND job_id BETWEEN first_job AND last_job
    ) THEN
        RETURN;
    END IF;
    PERFORM FROM unnest(p_job_ids, p_slots) AS given (job_id, slot_us)
    CROSS JOIN LATERAL (
        SELECT FROM ended_runs r
        WHERE r.slot_us = given.slot_us AND r.job_id = given.job_id AND r.trigger_id = ''
        AND r.slot_us BETWEEN first_slot AND last_slot  -- excludes the partitions of other days
        LIMIT 1
    ) ended
    LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
END
$$;

-- Claims queued runs in the given order, and returns them. It leaves out those that may not start.
CREATE OR REPLACE FUNCTION claim_queued_runs(
    p_node text,
    p_now bigint,
    p_slots bigint[],
    p_job_ids bigint[],
    p_trigger_ids text[]
) RETURNS SETOF runs LANGUAGE plpgsql AS $$
DECLARE
    has_global_hold boolean;
    job jobs;
    run runs;
BEGIN
    has_global_hold := NOT may_claim();
    FOR run IN
        SELECT r.*
        FROM unnest(p_slots, p_job_ids, p_trigger_ids)
            WITH ORDINALITY AS given (slot_us, job_id, trigger_id, number)
        CROSS JOIN LATERAL (
            SELECT * FROM runs r
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
            OFFSET 0
        ) r
        WHERE r.state = 'queued'
        ORDER BY given.number
    LOOP
        -- Alerts pass a global hold. So do retries after a failure, unless the hold pauses them.
        IF has_global_hold AND NOT is_alert(run.job_id) THEN
            CONTINUE WHEN run.attempt <= run.crashes + 1;  -- each crash also counts as an attempt
            CONTINUE WHEN EXISTS (SELECT FROM holds WHERE scope = 'all' AND pause_retries);
        END IF;

        SELECT * INTO job FROM jobs WHERE id = run.job_id FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        CONTINUE WHEN NOT may_start(job, run);
        CONTINUE WHEN NOT has_place_in_job(job, run, p_now);
        IF job.limited THEN
            -- Limits are shared between jobs, so the lock of one job doesn't protect their counts.
            PERFORM FROM counters WHERE name = 'limits' FOR UPDATE SKIP LOCKED;
            CONTINUE WHEN NOT FOUND;
            CONTINUE WHEN NOT has_place_in_limits(run, p_now);
        END IF;

        PERFORM FROM runs r
        WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id AND r.trigger_id = run.trigger_id
        AND r.state || '' = 'queued'
        AND r.token = run.token  -- if it was claimed and queued again meanwhile, it may not be due
        FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;

        UPDATE runs r SET
            state = 'claimed', node = p_node, token = nextval('fence'), claimed_us = p_now,
            version = job.version
        WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id AND r.trigger_id = run.trigger_id
        RETURNING r.* INTO run;
        RETURN NEXT run;
    END LOOP;
END
$$;

-- Marks claimed runs as running. Returns an outcome for each run, in order.
CREATE OR REPLACE FUNCTION store_starts(
    p_begins boolean,  -- the actions haven't begun yet, so a hold can still prevent them
    p_slots bigint[],
    p_job_ids bigint[],
    p_trigger_ids text[],
    p_attempts bigint[],
    p_tokens bigint[],
    p_starts bigint[]
) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    IF p_begins AND EXISTS (SELECT FROM holds WHERE scope = 'all') THEN
        RETURN array_fill('stale'::text, ARRAY[cardinality(p_slots)]);
    END IF;

    WITH locked AS MATERIALIZED (
        SELECT given.*
        FROM unnest(p_slots, p_job_ids, p_trigger_ids, p_attempts, p_tokens, p_starts)
            AS given (slot_us, job_id, trigger_id, attempt, token, started_us)
        CROSS JOIN LATERAL (
            SELECT * FROM runs r
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
            AND r.attempt = given.attempt AND r.token = given.token  -- it wasn't taken over
            AND r.state || '' IN ('claimed', 'running')
            OFFSET 0
        ) r
        CROSS JOIN LATERAL (SELECT * FROM jobs WHERE id = given.job_id OFFSET 0) j
        WHERE NOT p_begins OR may_start(j, r)
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET state = 'running', started_us = locked.started_us
    FROM locked
    WHERE r.ctid = (
        SELECT ctid FROM runs
        WHERE (slot_us, job_id, trigger_id) = (locked.slot_us, locked.job_id, locked.trigger_id)
    );

    RETURN ARRAY(
        SELECT CASE
            WHEN r.state = 'running' AND r.started_us = given.started_us THEN 'stored'
            WHEN r.job_id IS NULL THEN 'stale'  -- the node no longer has this attempt
            WHEN p_begins AND NOT may_start(j, r) THEN 'stale'
            ELSE 'busy'
        END
        FROM unnest(p_slots, p_job_ids, p_trigger_ids, p_attempts, p_tokens, p_starts)
            WITH ORDINALITY
            AS given (slot_us, job_id, trigger_id, attempt, token, started_us, number)
        LEFT JOIN LATERAL (
            SELECT * FROM runs r
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
            AND r.attempt = given.attempt AND r.token = given.token  -- it wasn't taken over
            AND r.state || '' IN ('claimed', 'running')
            OFFSET 0
        ) r ON true
        LEFT JOIN LATERAL (SELECT * FROM jobs WHERE id = given.job_id OFFSET 0) j ON true
        ORDER BY given.number
    );
END
$$;

-- The fast path of store_results, for final results without followers or failed work.
-- It waits briefly for busy runs and jobs, because skipping them would be a tenth slower.
CREATE OR REPLACE FUNCTION store_results_fast(
    p_slots bigint[],
    p_job_ids bigint[],
    p_trigger_ids text[],
    p_attempts bigint[],
    p_tokens bigint[],
    p_states text[],
    p_starts bigint[],
    p_ends bigint[],
    p_codes bigint[],
    p_errors text[],
    p_reasons text[],
    p_output_bytes bigint[],
    p_truncated boolean[],
    p_failures text[],  -- the effect on the job's consecutive failures: count, reset or keep
    p_park_after bigint[],
    p_cpu_ms bigint[],
    p_memory_bytes bigint[],
    p_waited_for text[]
) RETURNS void LANGUAGE plpgsql SET lock_timeout = '20ms' AS $$
DECLARE
    failing_jobs bigint[];
    ended_count bigint;
BEGIN
    -- 1. Lock the few jobs whose number of failures may change. To prevent deadlocks, jobs are
    -- locked before runs, and by id (stores/locks.py).
    failing_jobs := ARRAY(
        SELECT job_id FROM unnest(p_job_ids, p_failures) AS given (job_id, effect)
        WHERE effect = 'count'
        UNION ALL
        SELECT id FROM jobs WHERE failures > 0 AND id = ANY (p_job_ids)
    );
    IF failing_jobs <> '{}' THEN
        PERFORM FROM jobs WHERE id = ANY (failing_jobs) ORDER BY id FOR NO KEY UPDATE;
    END IF;

    -- 2. Move the runs to ended_runs.
    WITH ended AS (
        DELETE FROM runs r
        USING unnest(
            p_slots, p_job_ids, p_trigger_ids, p_attempts, p_tokens, p_states, p_starts, p_ends,
            p_codes, p_errors, p_reasons, p_output_bytes, p_truncated, p_cpu_ms, p_memory_bytes,
            p_waited_for
        ) AS given (
            slot_us, job_id, trigger_id, attempt, token, state, started_us, finished_us,
            code, error, reason, output_bytes, truncated, cpu_ms, memory_bytes,
            waited_for
        )
        WHERE r.ctid = (
            SELECT ctid FROM runs
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
        )
        AND r.attempt = given.attempt AND r.token = given.token  -- it wasn't taken over
        AND r.token > 0  -- 0 = never claimed
        AND r.state || '' IN ('claimed', 'running')
        -- No row is returned, so the caller wouldn't learn of the request.
        AND NOT r.cancel_requested
        RETURNING
            r.slot_us, r.job_id, r.trigger_id, r.project_id, r.version, r.cause, r.attempt,
            r.token, r.node, r.due_us, r.claimed_us, r.until_us, r.slots, r.cancel_requested,
            r.crashes, r.parent, r.input, r.interruptions,
            given.state, given.reason, given.started_us, given.finished_us, given.code,
            given.error, given.output_bytes, given.truncated, given.cpu_ms, given.memory_bytes,
            coalesce(given.waited_for, r.waited_for)
    )
    INSERT INTO ended_runs (
        slot_us, job_id, trigger_id, project_id, version, cause, attempt,
        token, node, due_us, claimed_us, until_us, slots, cancel_requested,
        crashes, parent, input, interruptions,
        state, reason, started_us, finished_us, code,
        error, output_bytes, truncated, cpu_ms, memory_bytes,
        waited_for
    )
    SELECT * FROM ended;
    GET DIAGNOSTICS ended_count = ROW_COUNT;
    IF ended_count <> cardinality(p_slots) THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
    IF failing_jobs = '{}' THEN
        RETURN;
    END IF;

    -- 3. Count consecutive failures: only those after the job's last success in the batch.
    WITH effects AS (
        SELECT *,
            max(number) FILTER (WHERE effect = 'reset') OVER (PARTITION BY job_id) AS last_reset
        FROM unnest(p_job_ids, p_failures) WITH ORDINALITY AS given (job_id, effect, number)
        WHERE effect <> 'keep' AND job_id = ANY (failing_jobs)
    ), totals AS (
        SELECT job_id,
            bool_or(effect = 'reset') AS is_reset,
            count(*) FILTER (WHERE effect = 'count' AND number > coalesce(last_reset, 0))
                AS new_failures
        FROM effects GROUP BY job_id
    )
    UPDATE jobs j SET failures = new_failures + CASE WHEN is_reset THEN 0 ELSE j.failures END
    FROM totals WHERE j.ctid = (SELECT ctid FROM jobs WHERE id = totals.job_id);

    -- 4. Park the jobs that have failed too often.
    UPDATE jobs j SET parked = j.failures || ' failed runs in a row', updated_us = given.finished_us
    FROM unnest(p_job_ids, p_failures, p_park_after, p_ends)
        AS given (job_id, effect, park_after, finished_us)
    WHERE j.ctid = (SELECT ctid FROM jobs WHERE id = given.job_id)
    AND j.parked = '' AND given.effect = 'count'
    AND given.park_after > 0  -- 0 = never
    AND j.failures >= given.park_after;
END
$$;

-- Returns claimed runs that didn't start to the queue, each with a reason.
-- The result has the positions of the busy runs, counted from 1.
CREATE OR REPLACE FUNCTION hand_back_runs(
    p_now bigint,
    p_slots bigint[],
    p_job_ids bigint[],
    p_trigger_ids text[],
    p_attempts bigint[],
    p_tokens bigint[],
    p_reasons text[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    WITH locked AS MATERIALIZED (
        -- A disabled job keeps only its retries and manual runs. Other runs would wait forever.
        SELECT given.*, NOT j.enabled AND r.attempt = 1 AND r.cause <> 'manual' AS is_skipped
        FROM unnest(p_slots, p_job_ids, p_trigger_ids, p_attempts, p_tokens, p_reasons)
            AS given (slot_us, job_id, trigger_id, attempt, token, reason)
        -- An at_most_once run is marked as running before it starts.
        CROSS JOIN LATERAL (
            SELECT * FROM runs r
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
            AND r.attempt = given.attempt AND r.token = given.token  -- it wasn't taken over
            AND r.state || '' IN ('claimed', 'running')
            OFFSET 0
        ) r
        CROSS JOIN LATERAL (SELECT * FROM jobs WHERE id = r.job_id OFFSET 0) j
        FOR NO KEY UPDATE OF r, j SKIP LOCKED
    )
    UPDATE runs r SET
        node = '', claimed_us = NULL, started_us = NULL,
        state = CASE WHEN is_skipped THEN 'skipped' ELSE 'queued' END,
        reason = CASE WHEN is_skipped THEN 'disabled' ELSE locked.reason END,
        finished_us = CASE WHEN is_skipped THEN p_now END
    FROM locked
    WHERE r.ctid = (
        SELECT ctid FROM runs
        WHERE (slot_us, job_id, trigger_id) = (locked.slot_us, locked.job_id, locked.trigger_id)
    );

    -- The attempts that are still active couldn't be locked.
    RETURN ARRAY(
        SELECT given.number
        FROM unnest(p_slots, p_job_ids, p_trigger_ids, p_attempts, p_tokens)
            WITH ORDINALITY AS given (slot_us, job_id, trigger_id, attempt, token, number)
        CROSS JOIN LATERAL (
            SELECT * FROM runs r
            WHERE (slot_us, job_id, trigger_id) = (given.slot_us, given.job_id, given.trigger_id)
            AND r.attempt = given.attempt AND r.token = given.token  -- it wasn't taken over
            AND r.state || '' IN ('claimed', 'running')
            OFFSET 0
        ) r
    );
END
$$;

-- Whether max_running of its locked job allows a queued run. A first attempt needs a free place.
-- A retry has its place already, so only executing work counts against it (stores/places.py).
CREATE OR REPLACE FUNCTION has_place_in_job(p_job jobs, p_run runs, p_now bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    is_first_attempt boolean := p_run.attempt = 1;
    is_test_of_alert boolean := p_job.line = 1  -- the lane of alerts
        AND p_run.cause = 'manual' AND p_run.parent = '' AND p_run.input IS NULL;
BEGIN
    -- The test message of an alert doesn't wait for the alert's other messages.
    IF p_job.max_active IS NULL OR is_test_of_alert THEN
        RETURN true;
    END IF;
    RETURN p_job.max_active > (
        SELECT count(*) FROM runs_of_job(p_job.id) r
        WHERE r.state IN ('claimed', 'running')
        AND (is_first_attempt OR NOT is_waiting_retry(r, p_now))
    ) + (
        -- Queued retries.
        SELECT count(*) FROM runs_of_job(p_job.id) r
        WHERE r.state = 'queued' AND r.attempt > 1
        AND is_first_attempt
    ) + (
        -- Work that continues on a live node, although its attempt has ended.
        SELECT count(*) FROM lingering
        WHERE job_id = p_job.id
        AND node IN (SELECT id FROM nodes WHERE state NOT IN ('dead', 'left'))
    );
END
$$;

-- Whether all shared limits of its job allow a queued run. It counts like has_place_in_job.
CREATE OR REPLACE FUNCTION has_place_in_limits(p_run runs, p_now bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    is_first_attempt boolean := p_run.attempt = 1;
    -- Counting queued retries visits each job of a limit, so it is skipped if there are none.
    -- EXISTS or min() may read the whole queue instead of the index of retries.
    counts_retries boolean := is_first_attempt AND (
        SELECT job_id FROM runs WHERE state = 'queued' AND attempt > 1 ORDER BY job_id LIMIT 1
    ) IS NOT NULL;
BEGIN
    RETURN NOT EXISTS (
        SELECT FROM job_limits needed
        WHERE needed.job_id = p_run.job_id
        AND coalesce(
            (SELECT most FROM limits WHERE project_id = needed.project_id AND name = needed.name),
            1  -- a limit without a maximum is a lock
        ) <= (
            SELECT count(*) FROM active_runs_of_limit(needed) r
            WHERE is_first_attempt OR NOT is_waiting_retry(r, p_now)
        ) + (
            -- Queued retries.
            SELECT coalesce(sum((
                SELECT count(*) FROM runs_of_job(member.job_id) r
                WHERE r.state = 'queued' AND r.attempt > 1
                -- Paused retries of one job must not stop the other jobs of the limit.
                AND (SELECT may_start(j, r) FROM jobs j WHERE j.id = r.job_id)
            )), 0)
            FROM job_limits member
            WHERE member.project_id = needed.project_id AND member.name = needed.name
            AND counts_retries
        ) + (
            -- Work that continues on a live node, although its attempt has ended.
            SELECT count(*) FROM lingering
            JOIN lingering_limits used USING (slot_us, job_id, trigger_id, attempt)
            WHERE lingering.project_id = needed.project_id AND used.name = needed.name
            AND lingering.node IN (SELECT id FROM nodes WHERE state NOT IN ('dead', 'left'))
        )
    );
END
$$;

-- Queues the followers of an ended run. For a disabled job, all but manual runs are skipped.
CREATE OR REPLACE FUNCTION queue_followers(
    p_now bigint,
    p_followers jsonb,  -- a list of `NewRun` (domain/run.py)
    p_locked_jobs bigint[]
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO runs (
        slot_us, job_id, trigger_id, project_id, version,
        cause, due_us, parent,
        state, reason, finished_us
    )
    SELECT key.slot_us, key.job_id, key.trigger_id, follower.project_id, follower.version,
        follower.trigger, follower.due_us, coalesce(follower.parent, ''),
        CASE WHEN is_queued THEN 'queued' ELSE 'skipped' END,
        CASE WHEN is_queued THEN follower.reason ELSE 'disabled' END,
        CASE WHEN is_queued THEN NULL ELSE p_now END
    FROM jsonb_to_recordset(p_followers) AS follower (
        key jsonb, project_id bigint, version bigint, trigger text, due_us bigint, reason text,
        parent text
    )
    CROSS JOIN LATERAL jsonb_to_record(follower.key)
        AS key (slot_us bigint, job_id bigint, trigger_id text)
    CROSS JOIN LATERAL (SELECT * FROM jobs WHERE id = key.job_id OFFSET 0) j
    CROSS JOIN LATERAL (SELECT j.enabled OR follower.trigger = 'manual' AS is_queued) decision
    WHERE key.job_id = ANY (p_locked_jobs)
    -- ON CONFLICT doesn't see a follower that has ended already.
    AND (
        SELECT true FROM ledger r
        WHERE r.slot_us = key.slot_us AND r.job_id = key.job_id AND r.trigger_id = key.trigger_id
        LIMIT 1
    ) IS NULL
    ON CONFLICT DO NOTHING;
END
$$;
