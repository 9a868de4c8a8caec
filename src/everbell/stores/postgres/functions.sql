-- Every function of the schema. Edit them here; schema.sql shows the tables.
-- To see how a slot is claimed, search for decide_slots.
--
-- This file runs at the end of the last migration, in its transaction (schema.py). So a change only
-- reaches an existing database with a new migration, which may be just a comment.
--
-- Nodes of the previous release call these functions too. Keep a function's parameters and result,
-- or add one under a new name. Drop the old one in section 4, one release later.

-- =================================================================================================
-- 1. Operations
-- =================================================================================================

-- Each operation is one call in its own transaction, so a node that is suspended holds no lock.
--
-- - `runs` has the unfinished runs, `ended_runs` the history, and the view `ledger` has both. The
--   key of a run is (slot_us, job_id, trigger_id). The run of a slot has an empty trigger_id.
-- - Parameters begin with `p_`. A batch is passed as one array for each column. Times are
--   microseconds since the epoch.
-- - A function locks first, and counts in a later statement. That statement sees everything that
--   was committed before the lock was taken.
-- - A job or run that another session has locked is *busy*. It is left for a later call, so
--   that it delays only one job. A write is *stale* if its job or run has changed meanwhile.
-- - A fast path raises EB001 if it meets anything unusual. Nothing is stored then, and the caller
--   passes the batch to the full function.
-- - Rows are found by their keys, whatever the statistics say. lookups.py explains the forms for
--   that: `OFFSET 0`, `ctid` and `state || ''`.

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

-- Stores the results of attempts, one after the other. Returns an outcome for each, with the run.
CREATE OR REPLACE FUNCTION store_results(
    p_now bigint,
    p_results jsonb,  -- a list of `Finish` (ports/store.py)
    p_failed_work jsonb  -- the runs for add_failed_work
) RETURNS TABLE (outcome text, run runs) LANGUAGE plpgsql AS $$
DECLARE
    result record;
    claim runs;  -- the run as the node knows it; `run` is the stored row
    locked_jobs bigint[];
    is_same_attempt boolean;  -- NULL if the run has no row, which counts as false
    is_final boolean;
    is_repeated boolean;
BEGIN
    FOR result IN
        SELECT * FROM jsonb_to_recordset(p_results) AS given (
            run jsonb, state text, started_us bigint, finished_us bigint, code bigint, error text,
            reason text, output_bytes bigint, truncated boolean, next_due_us bigint, failures text,
            park_after bigint, "then" jsonb, cpu_ms bigint, memory_bytes bigint
        )
    LOOP
        claim := run_from_json(result.run);
        is_final := result.next_due_us IS NULL;
        outcome := 'busy';
        run := NULL;

        -- 1. Lock the jobs that the result may change.
        locked_jobs := lock_job_and_followers(claim.job_id, result."then");
        IF locked_jobs IS NULL THEN
            RETURN NEXT;
            CONTINUE;
        END IF;

        -- 2. Check that the attempt still belongs to the node.
        SELECT r.* INTO run FROM ledger r
        WHERE r.slot_us = claim.slot_us AND r.job_id = claim.job_id
        AND r.trigger_id = claim.trigger_id;
        is_same_attempt := run.attempt = claim.attempt AND run.token = claim.token
            AND run.token > 0;  -- 0 = never claimed
        IF is_same_attempt AND (
            run.state IN ('claimed', 'running')
            -- The claim was withdrawn to the queue, but ran anyway. It must not run again.
            OR (run.state = 'queued' AND is_final)
        ) THEN
            SELECT r.* INTO run FROM runs r
            WHERE r.slot_us = claim.slot_us AND r.job_id = claim.job_id
            AND r.trigger_id = claim.trigger_id
            AND r.token = claim.token AND r.state = run.state  -- unchanged since it was read
            FOR UPDATE SKIP LOCKED;
            IF NOT FOUND THEN
                RETURN NEXT;
                CONTINUE;
            END IF;
        ELSIF run.slot_us IS NULL
            AND claim.trigger_id = '' AND claim.attempt = 1 AND claim.token > 0
            AND claim.job_id = ANY (locked_jobs)  -- the job wasn't deleted
        THEN
            -- The claim of a slot was withdrawn and its row deleted, but it ran anyway. The ledger
            -- records what really happened. There is no retry.
            run := claim;
            is_final := true;
        ELSE
            -- Either the node repeats a call whose response was lost, or the run was taken over.
            IF is_final THEN
                is_repeated := is_same_attempt
                    AND run.state = result.state AND run.finished_us = result.finished_us;
            ELSE
                is_repeated := run.attempt = claim.attempt + 1 AND EXISTS (
                    SELECT FROM attempts a
                    WHERE a.slot_us = claim.slot_us AND a.job_id = claim.job_id
                    AND a.trigger_id = claim.trigger_id
                    AND a.attempt = claim.attempt AND a.token = claim.token
                    AND a.state = result.state AND a.finished_us = result.finished_us
                );
            END IF;
            outcome := CASE WHEN is_repeated THEN 'stored' ELSE 'stale' END;
            RETURN NEXT;
            CONTINUE;
        END IF;

        -- 3. End the run, or claim its next attempt for the same node. Both need the ended attempt.
        run.state := result.state;
        run.started_us := coalesce(result.started_us, run.started_us);
        run.finished_us := result.finished_us;
        run.code := result.code;
        run.error := result.error;
        IF is_final THEN
            run.reason := coalesce(nullif(result.reason, ''), run.reason);
            run.output_bytes := result.output_bytes;
            run.truncated := result.truncated;
            run.cpu_ms := result.cpu_ms;
            run.memory_bytes := result.memory_bytes;
            run.waited_for := coalesce(claim.waited_for, run.waited_for);
            -- A withdrawal has cleared these two.
            run.node := claim.node;
            run.claimed_us := claim.claimed_us;
            DELETE FROM runs r
            WHERE r.slot_us = claim.slot_us AND r.job_id = claim.job_id
            AND r.trigger_id = claim.trigger_id;
            INSERT INTO ended_runs SELECT run.*;
        ELSE
            PERFORM record_attempt(run);
            UPDATE runs r SET
                state = 'claimed', attempt = r.attempt + 1, token = nextval('fence'),
                due_us = result.next_due_us, claimed_us = p_now, waited_for = claim.waited_for,
                started_us = NULL, finished_us = NULL, code = NULL, error = '',
                output_bytes = 0, truncated = false,
                -- An attempt that a shutdown has cut off doesn't use up a retry.
                interruptions = r.interruptions + (result.state = 'cancelled')::int
            WHERE r.slot_us = claim.slot_us AND r.job_id = claim.job_id
            AND r.trigger_id = claim.trigger_id
            RETURNING r.* INTO run;
        END IF;

        -- 4. Count the job's consecutive failures, and park it after too many.
        IF result.failures = 'reset' THEN
            UPDATE jobs SET failures = 0 WHERE id = claim.job_id AND failures > 0;
        ELSIF result.failures = 'count' THEN
            UPDATE jobs SET failures = failures + 1 WHERE id = claim.job_id;
            UPDATE jobs SET
                parked = failures || ' failed runs in a row', updated_us = result.finished_us
            WHERE id = claim.job_id AND parked = ''
            AND result.park_after > 0  -- 0 = never
            AND failures >= result.park_after;
        END IF;

        -- 5. Queue the followers in the same transaction, so that a crash can't lose them.
        IF result."then" <> '[]' THEN
            PERFORM queue_followers(p_now, result."then", locked_jobs);
        END IF;
        outcome := 'stored';
        RETURN NEXT;
    END LOOP;

    PERFORM add_failed_work(p_failed_work, p_updates_last_run => true);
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

-- Queues the followers of all results that store_results_fast stores in the same statement. That
-- function stores all or none, so no follower of a stale result is queued.
CREATE OR REPLACE FUNCTION queue_followers_fast(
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

-- Queues the runs of dead nodes again, or ends them as lost. Returns how many runs it has changed.
CREATE OR REPLACE FUNCTION recover_runs(
    p_now bigint,
    p_verdicts jsonb,  -- a list of `Verdict` (ports/store.py)
    p_failed_work jsonb  -- the runs for add_failed_work
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    verdict record;
    judged runs;  -- the run as the caller has read it
    run runs;
    locked_jobs bigint[];
    recovered_count bigint := 0;
BEGIN
    FOR verdict IN
        SELECT * FROM jsonb_to_recordset(p_verdicts) AS given (
            run jsonb, state text, reason text, "then" jsonb, has_only_waited boolean,
            waited_for text
        )
    LOOP
        judged := run_from_json(verdict.run);
        locked_jobs := lock_job_and_followers(judged.job_id, verdict."then");
        CONTINUE WHEN locked_jobs IS NULL;

        SELECT r.* INTO run FROM runs r
        WHERE r.slot_us = judged.slot_us AND r.job_id = judged.job_id
        AND r.trigger_id = judged.trigger_id
        AND r.attempt = judged.attempt AND r.token = judged.token  -- no other node was faster
        AND r.state || '' = judged.state  -- a run that has started since needs a new verdict
        AND judged.state IN ('claimed', 'running')
        FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;

        IF verdict.state = 'lost' THEN
            UPDATE runs SET state = 'lost', reason = verdict.reason, finished_us = p_now
            WHERE slot_us = run.slot_us AND job_id = run.job_id AND trigger_id = run.trigger_id;
            PERFORM queue_followers(p_now, verdict."then", locked_jobs);
        ELSIF verdict.has_only_waited THEN
            -- The action can't have begun, so this counts neither as an attempt nor as a crash.
            UPDATE runs SET waited_for = verdict.waited_for
            WHERE slot_us = run.slot_us AND job_id = run.job_id AND trigger_id = run.trigger_id;
            PERFORM hand_back_runs(
                p_now, ARRAY[run.slot_us], ARRAY[run.job_id], ARRAY[run.trigger_id],
                ARRAY[run.attempt], ARRAY[run.token], ARRAY[verdict.reason]
            );
        ELSE
            -- Only the attempt is lost. With the next number, its late result is rejected.
            run.state := 'lost';
            run.finished_us := p_now;
            run.code := NULL;
            run.error := verdict.reason;
            PERFORM record_attempt(run);
            UPDATE runs SET
                state = 'queued', reason = verdict.reason,
                attempt = attempt + 1, crashes = crashes + 1,
                node = '', claimed_us = NULL, started_us = NULL, waited_for = NULL
            WHERE slot_us = run.slot_us AND job_id = run.job_id AND trigger_id = run.trigger_id;
        END IF;
        recovered_count := recovered_count + 1;
    END LOOP;

    -- Nodes watch this counter. One that was only paused then notices that it has lost its runs.
    IF recovered_count > 0 THEN
        UPDATE counters SET value = value + 1 WHERE name = 'changes';
    END IF;
    PERFORM add_failed_work(p_failed_work, p_updates_last_run => true);
    RETURN recovered_count;
END
$$;

-- Lists the work of failed runs, and returns how many rows it wrote. stores/work/fragments.py has the terms.
CREATE OR REPLACE FUNCTION add_failed_work(
    p_failed_work jsonb,  -- from `failures_json` (stores/work/undone_requests.py)
    p_updates_last_run boolean  -- whether work that is listed already should show the new run
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    day_us constant bigint := 86400000000;
    failure record;
    run record;
    written_count bigint := 0;
BEGIN
    FOR failure IN
        SELECT given.slot_us, given.job_id, given.trigger_id, given.needs_input,
            -- A manual retry has a link to the first run of its work.
            coalesce(link.work_slot_us, given.work_slot_us) AS work_slot_us,
            coalesce(link.work_trigger_id, given.work_trigger_id) AS work_trigger_id
        FROM (
            SELECT
                (item ->> 0)::bigint AS slot_us,
                (item ->> 1)::bigint AS job_id,
                item ->> 2 AS trigger_id,
                (item ->> 3)::bigint AS work_slot_us,
                item ->> 4 AS work_trigger_id,
                (item ->> 5)::boolean AS needs_input
            FROM jsonb_array_elements(p_failed_work) item
        ) given
        LEFT JOIN LATERAL (
            SELECT * FROM run_links
            WHERE slot_us = given.slot_us AND job_id = given.job_id
            AND trigger_id = given.trigger_id
            LIMIT 1
        ) link ON true
    LOOP
        -- The stored state decides, because the caller's result may have been rejected.
        SELECT project_id, finished_us, input IS NOT NULL AS has_input INTO run FROM ledger
        WHERE slot_us = failure.slot_us AND job_id = failure.job_id
        AND trigger_id = failure.trigger_id
        AND (
            state IN ('failed', 'lost', 'timed_out', 'missed')
            -- Other reasons mean that the work isn't wanted (PASSED_OVER in domain/work/results.py).
            OR (state = 'skipped' AND reason IN ('held', 'overlap', 'backlog', 'queue_full'))
        );
        CONTINUE WHEN NOT FOUND;

        -- Without an input, such a run only updates work that is listed already.
        CONTINUE WHEN failure.needs_input AND NOT run.has_input AND NOT EXISTS (
            SELECT FROM failed_work
            WHERE job_id = failure.job_id AND slot_us = failure.work_slot_us
            AND trigger_id = failure.work_trigger_id
        );

        -- The first run or a linked run has done the work.
        CONTINUE WHEN EXISTS (
            SELECT FROM (
                SELECT failure.work_slot_us AS slot_us, failure.work_trigger_id AS trigger_id
                UNION ALL
                SELECT slot_us, trigger_id FROM run_links
                WHERE job_id = failure.job_id AND work_slot_us = failure.work_slot_us
                AND work_trigger_id = failure.work_trigger_id
            ) key
            CROSS JOIN LATERAL (
                SELECT state, started_us FROM ledger
                WHERE slot_us = key.slot_us AND job_id = failure.job_id
                AND trigger_id = key.trigger_id
                LIMIT 1
            ) r
            WHERE has_done_work(r.state, r.started_us)
        );

        -- The work of a slot is also done by a later slot, or by a plain manual run.
        IF failure.work_trigger_id = '' THEN
            CONTINUE WHEN EXISTS (
                SELECT FROM jobs WHERE id = failure.job_id AND next_slot_us > failure.work_slot_us
            );
            CONTINUE WHEN EXISTS (
                SELECT FROM ledger r
                WHERE r.job_id = failure.job_id
                -- A manual run may have begun before the slot. The search goes back one day.
                AND r.slot_us > failure.work_slot_us - day_us
                AND (
                    (r.trigger_id = '' AND r.slot_us > failure.work_slot_us)
                    OR (
                        r.cause IN ('manual', 'retry') AND r.input IS NULL AND r.parent = ''
                        -- Deferred runs and their manual retries do other work.
                        AND r.trigger_id NOT LIKE 'at-%' AND r.trigger_id NOT LIKE 'r%t'
                        AND r.finished_us >= failure.work_slot_us
                        AND has_done_work(r.state, r.started_us)
                    )
                )
            );
        END IF;

        INSERT INTO failed_work AS listed (
            slot_us, job_id, trigger_id, project_id,
            failed_us, last_slot_us, last_trigger_id
        ) VALUES (
            failure.work_slot_us, failure.job_id, failure.work_trigger_id, run.project_id,
            run.finished_us, failure.slot_us, failure.trigger_id
        )
        ON CONFLICT (job_id, slot_us, trigger_id) DO UPDATE
        SET last_slot_us = failure.slot_us, last_trigger_id = failure.trigger_id
        WHERE p_updates_last_run AND listed.last_trigger_id <> failure.trigger_id;
        IF FOUND THEN
            written_count := written_count + 1;
        END IF;
    END LOOP;
    RETURN written_count;
END
$$;

-- Creates the partitions of a day (days since the epoch) if they are missing, and moves that day's
-- rows there from the default partition. Runs with the rights of the owner, because nodes may use a
-- role that can't change tables. Gives up (55P03) if it doesn't get its locks soon.
CREATE OR REPLACE FUNCTION make_day_2(p_day bigint) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
SET search_path = everbell, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
    low bigint := p_day * 86400000000;
    high bigint := low + 86400000000;
    whole text;
    child text;
BEGIN
    PERFORM pg_advisory_xact_lock(1163281970);
    PERFORM forget_missing_partitions();
    FOREACH whole IN ARRAY ARRAY['output', 'attempts', 'ended_runs'] LOOP
        CONTINUE WHEN EXISTS (SELECT 1 FROM partitions p WHERE p.parent = whole
            AND p.from_us < high AND p.to_us > low);
        child := whole || to_char(to_timestamp(p_day * 86400) AT TIME ZONE 'UTC', '_YYYYMMDD');
        EXECUTE format('CREATE TABLE %I (LIKE %I INCLUDING ALL)', child, whole);
        EXECUTE format('LOCK TABLE %I IN ACCESS EXCLUSIVE MODE', whole || '_rest');
        EXECUTE format('WITH moved AS (DELETE FROM %I WHERE slot_us >= %s AND slot_us < %s'
            ' RETURNING *) INSERT INTO %I SELECT * FROM moved', whole || '_rest', low, high,
            child);
        EXECUTE format('ALTER TABLE %I ATTACH PARTITION %I FOR VALUES FROM (%s) TO (%s)', whole,
            child, low, high);
        INSERT INTO partitions VALUES (child, whole, low, high);
    END LOOP;
END
$$;

-- Drops one partition that has expired at an instant, and returns its name and its number of runs.
-- `dropped` is NULL if no partition can be dropped now. It has the owner's rights, like make_day_2.
CREATE OR REPLACE FUNCTION drop_day_2(p_before bigint, OUT dropped text, OUT gone bigint)
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = everbell, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
    countable_bytes constant bigint := 256 * 1024 * 1024;
    bytes_per_run constant bigint := 256;
    oldest partitions;
    kept_names text[] := '{}';
BEGIN
    PERFORM forget_missing_partitions();
    gone := 0;
    LOOP
        SELECT * INTO oldest FROM partitions p
        WHERE p.to_us <= p_before AND p.name <> ALL (kept_names)
        -- An unfinished run still needs its output and attempts.
        AND NOT EXISTS (SELECT FROM runs WHERE slot_us >= p.from_us AND slot_us < p.to_us)
        ORDER BY p.to_us, p.parent = 'ended_runs'  -- the runs go after their output and attempts
        LIMIT 1 FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN;
        END IF;
        -- A day stays until the last slots of its ranges have expired.
        EXIT WHEN NOT has_kept_range(oldest, p_before);
        kept_names := kept_names || oldest.name;
    END LOOP;

    EXECUTE format('LOCK TABLE %I IN SHARE MODE', oldest.name);
    -- Check both again, because a run or a range may have been stored before the lock was taken.
    IF EXISTS (SELECT FROM runs WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us) THEN
        RETURN;
    END IF;
    IF has_kept_range(oldest, p_before) THEN
        RETURN;
    END IF;

    IF oldest.parent = 'ended_runs' THEN
        -- A range of slots can keep this partition after those of the day's output and attempts
        -- were dropped. Rows that came later are in the default partitions.
        DELETE FROM output_rest WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us;
        DELETE FROM attempts_rest WHERE slot_us >= oldest.from_us AND slot_us < oldest.to_us;
        IF pg_table_size(oldest.name::regclass) < countable_bytes THEN
            EXECUTE format('SELECT count(*) FROM %I', oldest.name) INTO gone;
        ELSE
            -- An estimate, because counting many millions of rows would take too long.
            SELECT greatest(reltuples::bigint, pg_table_size(oid) / bytes_per_run) INTO gone
            FROM pg_class WHERE oid = oldest.name::regclass;
        END IF;
    END IF;
    EXECUTE format('DROP TABLE %I', oldest.name);
    DELETE FROM partitions WHERE name = oldest.name;
    dropped := oldest.name;
END
$$;

-- These two have the owner's rights, so only roles that may use the tables may call them.
REVOKE ALL ON FUNCTION make_day_2, drop_day_2 FROM PUBLIC;

-- =================================================================================================
-- 2. Helpers
-- =================================================================================================

-- PostgreSQL checks a body in LANGUAGE sql at once, so it must come after the functions it calls.

-- Whether new runs may be claimed: no global hold exists, and none is being added.
CREATE OR REPLACE FUNCTION may_claim() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- A new global hold takes this lock exclusively (stores/locks.py). So either the hold sees the
    -- claim, or the claim sees the hold.
    IF NOT pg_try_advisory_xact_lock_shared(1163281971) THEN
        RETURN false;
    END IF;
    RETURN NOT EXISTS (SELECT FROM holds WHERE scope = 'all');
END
$$;

-- The unfinished runs of a job, as in Dialect.runs_of_job. The planner inlines this function, so
-- the caller's conditions choose among the indexes that begin with the job.
CREATE OR REPLACE FUNCTION runs_of_job(p_job_id bigint) RETURNS SETOF runs LANGUAGE sql STABLE AS $$
    SELECT * FROM runs WHERE job_id BETWEEN p_job_id AND p_job_id ORDER BY job_id
$$;

-- Whether a job is an alert.
CREATE OR REPLACE FUNCTION is_alert(p_job_id bigint) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM definitions
        WHERE job_id = p_job_id
        -- The condition of the index definitions_notify: the text that follows `"action":{`.
        AND substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"'
    )
$$;

-- Whether a hold of the job or of its project pauses retries.
CREATE OR REPLACE FUNCTION has_paused_retries(p_job jobs) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM holds
        WHERE pause_retries
        AND CASE
            -- The hold of a job includes its copies for each machine.
            WHEN scope = 'job' THEN target_id IN (p_job.id, p_job.copy_of)
            -- Only its own hold stops an alert.
            WHEN scope = 'project' AND target_id = p_job.project_id THEN NOT is_alert(p_job.id)
            ELSE false
        END
    )
$$;

-- Whether the state of its job lets a run start. The caller checks global holds and limits.
CREATE OR REPLACE FUNCTION may_start(p_job jobs, p_run runs) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT p_job.quarantined = '' AND p_job.retired_version <> p_job.version
    AND (
        p_job.held = 0
        -- A retry after a failure passes a hold. Each crash also counts as an attempt.
        OR (p_run.attempt > p_run.crashes + 1 AND NOT has_paused_retries(p_job))
    )
    AND (
        (p_job.enabled AND p_job.parked = '')
        -- A disabled or parked job still completes the runs that it has begun.
        OR p_run.attempt > 1
        -- It also performs manual runs, except deferred runs and those of `run-instead`.
        OR (
            p_run.cause = 'manual'
            AND p_run.trigger_id NOT LIKE 'at-%'
            AND p_run.trigger_id NOT LIKE 'i%'
        )
    )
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
                -- A run that waits after the status 429 leaves its limits to other jobs.
                AND coalesce(r.waited_for, '') <> 'refused'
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

-- Converts a `Run` (domain/run.py) to a row. Its key is nested, and two fields have other names.
CREATE OR REPLACE FUNCTION run_from_json(p_run jsonb) RETURNS runs LANGUAGE sql STABLE AS $$
    SELECT jsonb_populate_record(
        NULL::runs,
        p_run
        || (p_run -> 'key')
        || jsonb_build_object('cause', p_run -> 'trigger', 'slots', p_run -> 'count')
    )
$$;

-- Locks a job and the jobs of a list of `NewRun`. Returns those that exist; NULL = one is busy.
CREATE OR REPLACE FUNCTION lock_job_and_followers(p_job_id bigint, p_followers jsonb)
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    wanted bigint[] := p_job_id || ARRAY(
        SELECT (follower #>> '{key,job_id}')::bigint FROM jsonb_array_elements(p_followers) follower
    );
    locked bigint[];
BEGIN
    locked := ARRAY(SELECT id FROM jobs WHERE id = ANY (wanted) FOR NO KEY UPDATE SKIP LOCKED);
    IF EXISTS (SELECT FROM jobs WHERE id = ANY (wanted) AND id <> ALL (locked)) THEN
        RETURN NULL;
    END IF;
    RETURN locked;
END
$$;

-- Keeps an ended attempt of a run that gets another one.
CREATE OR REPLACE FUNCTION record_attempt(p_run runs) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO attempts (
        slot_us, job_id, trigger_id, attempt, token, node,
        state, started_us, finished_us, code, error
    ) VALUES (
        p_run.slot_us, p_run.job_id, p_run.trigger_id, p_run.attempt, p_run.token, p_run.node,
        p_run.state, p_run.started_us, p_run.finished_us, p_run.code, p_run.error
    )
    ON CONFLICT (slot_us, job_id, trigger_id, attempt) DO UPDATE SET
        token = excluded.token, node = excluded.node, state = excluded.state,
        started_us = excluded.started_us, finished_us = excluded.finished_us,
        code = excluded.code, error = excluded.error;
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

-- Whether a run has done its work. One that skipped itself after its start found nothing to do.
CREATE OR REPLACE FUNCTION has_done_work(p_state text, p_started_us bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_state = 'succeeded' OR (p_state = 'skipped' AND p_started_us IS NOT NULL)
$$;

-- Deletes the rows of `partitions` whose table doesn't exist. Logical replication leaves such rows,
-- because it copies rows but creates no tables.
CREATE OR REPLACE FUNCTION forget_missing_partitions() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- Unlike to_regclass(), this reads the catalog and the list in the same snapshot.
    DELETE FROM partitions p WHERE NOT EXISTS (
        SELECT FROM pg_class
        WHERE relname = p.name::name AND relnamespace = 'everbell'::regnamespace
    );
END
$$;

-- Whether a partition has a range of slots that ends at or after an instant. It reads the partition
-- instead of its parent: two nodes that both had a lock on the parent couldn't drop anything.
CREATE OR REPLACE FUNCTION has_kept_range(p_day partitions, p_before bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path = everbell, pg_temp AS $$
DECLARE
    has_range boolean := false;
BEGIN
    IF p_day.parent = 'ended_runs' THEN
        -- Ranges are missed or skipped, and each of these states has an index.
        EXECUTE format(
            'SELECT EXISTS (SELECT 1 FROM %1$I WHERE state = ''missed'' AND until_us >= $1)
                OR EXISTS (SELECT 1 FROM %1$I WHERE state = ''skipped'' AND until_us >= $1)',
            p_day.name
        ) INTO has_range USING p_before;
    END IF;
    RETURN has_range;
END
$$;

-- Whether a run is a claimed retry that only waits for its time. In its last second, the retry
-- counts as executing, because its node's clock may be ahead (SOON_US in stores/places.py).
CREATE OR REPLACE FUNCTION is_waiting_retry(p_run runs, p_now bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_run.state = 'claimed' AND p_run.attempt > 1 AND p_run.due_us > p_now + 1000000
$$;

-- The claimed and running runs of all jobs that share a limit.
CREATE OR REPLACE FUNCTION active_runs_of_limit(p_limit job_limits) RETURNS SETOF runs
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

-- =================================================================================================
-- 3. Called by an index or a trigger
-- =================================================================================================

-- The migration that adds the index or the trigger also creates its function.

-- The name that SQLite has for strpos, so that both databases share statements.
-- The index definitions_notify depends on its results, so they must not change.
CREATE OR REPLACE FUNCTION instr(text, text) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS 'SELECT strpos($1, $2)';

-- The trigger that gives a queued run the lane of its job, for the index runs_in_lane.
CREATE OR REPLACE FUNCTION join_line() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    -- With max(), there is a row even if the job doesn't exist.
    SELECT coalesce(max(line), 0), coalesce(max(lane_hash), 0) INTO NEW.line, NEW.lane_hash
    FROM jobs WHERE id = NEW.job_id;
    RETURN NEW;
END
$$;

-- =================================================================================================
-- 4. Dropped functions
-- =================================================================================================

-- Only releases before 2.0 call these, and the upgrade refuses while such a node is alive. Keep
-- every name: a database of any release can be upgraded, and the repair of owners reads this list.
DROP FUNCTION IF EXISTS add_failures_4, decide_3, decide_4, decide_5, decide_6, decide_7,
    decide_fast_5, decide_fast_6, decide_plain_1, decide_plain_2, decide_plain_3, decide_plain_4,
    finish_3, finish_4, finish_5, finish_plain_1, finish_plain_2, hand_back_3, has_place_1,
    keep_ended_once, limits_allow_3, lock_jobs_3, mark_running_3, mark_running_4, may_claim_4,
    may_start_3, pauses_retries_1, queue_followers_3, recover_3, recover_4, settle_3, settle_4,
    take_3, take_4, take_5;
