-- `interruptions`: how many attempts of the run a shutdown has cut off. They use no retry.
LOCK TABLE ledger;  -- the view before its tables, in the order in which readers lock them
ALTER TABLE runs ADD COLUMN interruptions bigint NOT NULL DEFAULT 0;
-- Functions move whole rows there, so it needs the column too.
ALTER TABLE ended_runs ADD COLUMN interruptions bigint NOT NULL DEFAULT 0;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;

-- Queued retries keep their places (stores/places.py). Nodes of 1.4 don't count them when they plan,
-- so the functions that they call must not count them either.
CREATE INDEX runs_retrying ON runs (job_id) WHERE state = 'queued' AND attempt > 1;

-- As decide_fast_5, but a limited job with a queued retry needs the full function.
CREATE FUNCTION decide_fast_6(p_node text, p_now bigint, p_job bigint[], p_version bigint[],
    p_cursor bigint[], p_next bigint[], p_slot bigint[], p_due bigint[], p_cause text[],
    p_most bigint[], OUT won_jobs bigint[], OUT tokens bigint[])
    LANGUAGE plpgsql
    AS $$
BEGIN
    SELECT * INTO won_jobs, tokens FROM decide_fast_5(p_node, p_now, p_job, p_version, p_cursor,
        p_next, p_slot, p_due, p_cause, p_most);
    -- Only now are the jobs locked, so that none of their runs can return to the queue.
    PERFORM 1 FROM unnest(p_job, p_most) AS a (job, most) CROSS JOIN LATERAL (
        SELECT 1 FROM runs r WHERE r.job_id = a.job AND r.state = 'queued' AND r.attempt > 1
        LIMIT 1) x
    WHERE a.most IS NOT NULL LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
END
$$;

-- As decide_6, but each queued retry of a job leaves one place fewer for its claims.
CREATE FUNCTION decide_7(p_node text, p_now bigint, p_job bigint[], p_version bigint[],
    p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[],
    c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[],
    m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[],
    m_reason text[], m_due bigint[], m_waited_for text[], OUT stale bigint[], OUT blocked bigint[],
    OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[])
    LANGUAGE plpgsql
    AS $$
DECLARE
    locked bigint[] := '{}';
BEGIN
    -- Lock first, so that no run returns to the queue after the count. Before the jobs comes the
    -- lock that may_claim_4 takes, as in all other functions.
    IF may_claim_4() THEN
        locked := ARRAY(SELECT id FROM jobs WHERE id = ANY (p_job) FOR NO KEY UPDATE SKIP LOCKED);
    END IF;
    -- No job has the version 0, so the decisions of the other jobs are stale.
    p_version := ARRAY(SELECT CASE WHEN a.job IN (SELECT unnest(locked)) THEN a.version ELSE 0 END
        FROM unnest(p_job, p_version) WITH ORDINALITY AS a (job, version, place) ORDER BY a.place);
    c_most := ARRAY(SELECT CASE WHEN c.most IS NOT NULL THEN c.most - (SELECT count(*) FROM runs r
            WHERE r.job_id = c.job AND r.state = 'queued' AND r.attempt > 1) END
        FROM unnest(c_job, c_most) WITH ORDINALITY AS c (job, most, place) ORDER BY c.place);
    SELECT * INTO stale, blocked, met, won_jobs, won_slots, tokens FROM decide_6(p_node, p_now,
        p_job, p_version, p_cursor, p_next, p_quarantine, p_ranged, c_job, c_slot, c_due, c_cause,
        c_most, m_job, m_slot, m_until, m_count, m_state, m_cause, m_reason, m_due, m_waited_for);
END
$$;

-- Whether a queued run has a place under max_running and under the shared limits of its locked job.
-- NULL = another session has locked the limits. The rule is in stores/places.py.
CREATE FUNCTION has_place_1(p_job jobs, p_run runs, p_now bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    is_first boolean := p_run.attempt = 1;
    soon bigint := p_now + 1000000;  -- SOON_US
    -- The test message of an alert doesn't wait for the alert's other messages.
    is_test boolean := p_job.line = 1 AND p_run.cause = 'manual' AND p_run.parent = ''
        AND p_run.input IS NULL;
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
            FROM job_limits u WHERE is_first AND u.project_id = l.project_id AND u.name = l.name)
        + (SELECT count(*) FROM lingering g
            JOIN lingering_limits k USING (slot_us, job_id, trigger_id, attempt)
            WHERE g.project_id = l.project_id AND k.name = l.name
                AND g.node IN (SELECT n.id FROM nodes n WHERE n.state NOT IN ('dead', 'left'))));
END
$$;

-- Claims the queued runs that may start, in order. It leaves out those that another session has
-- locked, or whose jobs or limits it has locked.
CREATE FUNCTION take_5(p_node text, p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[])
    RETURNS SETOF runs
    LANGUAGE plpgsql
    AS $$
DECLARE
    is_all_held boolean := NOT may_claim_4();
    job jobs;
    run runs;
BEGIN
    FOR run IN SELECT r.* FROM unnest(p_slot, p_job, p_trigger) WITH ORDINALITY
            AS a (slot, job, trigger, place)
        JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger
        WHERE r.state || '' = 'queued' ORDER BY a.place
    LOOP
        -- A hold of everything lets alerts start, and retries unless it pauses them.
        IF is_all_held THEN
            CONTINUE WHEN NOT EXISTS (SELECT FROM definitions WHERE job_id = run.job_id
                    AND substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"')
                AND (run.attempt <= run.crashes + 1
                    OR EXISTS (SELECT FROM holds WHERE scope = 'all' AND pause_retries));
        END IF;
        -- Lock first, so that the following statements see everything that was committed before.
        SELECT j.* INTO job FROM jobs j WHERE j.id = run.job_id FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        CONTINUE WHEN NOT may_start_3(job, run);
        CONTINUE WHEN has_place_1(job, run, p_now) IS NOT true;
        -- With the token, a run that was claimed and queued again meanwhile isn't taken too early.
        PERFORM 1 FROM runs r WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id
            AND r.trigger_id = run.trigger_id AND r.state || '' = 'queued' AND r.token = run.token
        FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        UPDATE runs r SET state = 'claimed', node = p_node, token = nextval('fence'),
            claimed_us = p_now, version = job.version
        WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id AND r.trigger_id = run.trigger_id
        RETURNING r.* INTO run;
        RETURN NEXT run;
    END LOOP;
END
$$;

-- As before, but a retry stores what it waits for, and counts an attempt that a shutdown cut off.
CREATE OR REPLACE FUNCTION settle_3(p_now bigint, p_finishes jsonb)
    RETURNS TABLE(outcome text, run runs)
    LANGUAGE plpgsql
    AS $$
DECLARE
    f record;
    was runs;
    locked bigint[];
    same boolean;
BEGIN
    FOR f IN SELECT * FROM jsonb_to_recordset(p_finishes) AS x (run jsonb, state text,
        started_us bigint, finished_us bigint, code bigint, error text, reason text,
        output_bytes bigint, truncated boolean, next_due_us bigint, failures text,
        park_after bigint, "then" jsonb, cpu_ms bigint, memory_bytes bigint)
    LOOP
        -- The run as it was claimed.
        was := jsonb_populate_record(NULL::runs, f.run || (f.run -> 'key')
            || jsonb_build_object('cause', f.run -> 'trigger', 'slots', f.run -> 'count'));
        outcome := 'busy';
        run := NULL;
        locked := lock_jobs_3(was.job_id || ARRAY(
            SELECT (t #>> '{key,job_id}')::bigint FROM jsonb_array_elements(f."then") t));
        IF locked IS NULL THEN
            RETURN NEXT;
            CONTINUE;
        END IF;
        SELECT r.* INTO run FROM ledger r WHERE r.slot_us = was.slot_us AND r.job_id = was.job_id
            AND r.trigger_id = was.trigger_id;
        same := run.attempt = was.attempt AND run.token = was.token AND run.token > 0;
        -- A claim that was withdrawn to the queue but ran nevertheless keeps its token, so it counts.
        IF same AND (run.state IN ('claimed', 'running')
                OR run.state = 'queued' AND f.next_due_us IS NULL) THEN
            SELECT r.* INTO run FROM runs r WHERE r.slot_us = was.slot_us AND r.job_id = was.job_id
                AND r.trigger_id = was.trigger_id AND r.token = was.token AND r.state = run.state
            FOR UPDATE SKIP LOCKED;
            IF NOT FOUND THEN
                RETURN NEXT;
                CONTINUE;
            END IF;
        ELSIF run.slot_us IS NULL AND was.attempt = 1 AND was.trigger_id = '' AND was.token > 0
                AND was.job_id = ANY (locked) THEN
            -- The slot was withdrawn before its start, but it ran: store what really happened.
            f.next_due_us := NULL;
            run := was;
            run.interruptions := 0;  -- a node of 1.4 sends none
        ELSE
            -- Repeated because the answer was lost, or the run has continued on another node.
            IF f.next_due_us IS NULL THEN
                same := same AND run.state = f.state AND run.finished_us = f.finished_us;
            ELSE
                same := run.attempt = was.attempt + 1 AND EXISTS (SELECT 1 FROM attempts t
                    WHERE t.slot_us = was.slot_us AND t.job_id = was.job_id
                        AND t.trigger_id = was.trigger_id AND t.attempt = was.attempt
                        AND t.token = was.token AND t.state = f.state
                        AND t.finished_us = f.finished_us);
            END IF;
            outcome := CASE WHEN same THEN 'stored' ELSE 'stale' END;
            RETURN NEXT;
            CONTINUE;
        END IF;
        run.started_us := coalesce(f.started_us, run.started_us);
        IF f.next_due_us IS NULL THEN
            DELETE FROM runs r WHERE r.slot_us = was.slot_us AND r.job_id = was.job_id
                AND r.trigger_id = was.trigger_id;
            run.state := f.state;
            run.reason := coalesce(nullif(f.reason, ''), run.reason);
            run.node := was.node;
            run.claimed_us := was.claimed_us;
            run.finished_us := f.finished_us;
            run.code := f.code;
            run.error := f.error;
            run.output_bytes := f.output_bytes;
            run.truncated := f.truncated;
            run.cpu_ms := f.cpu_ms;
            run.memory_bytes := f.memory_bytes;
            INSERT INTO ended_runs SELECT run.*;
        ELSE
            INSERT INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state,
                started_us, finished_us, code, error)
            VALUES (run.slot_us, run.job_id, run.trigger_id, run.attempt, run.token, run.node,
                f.state, run.started_us, f.finished_us, f.code, f.error)
            ON CONFLICT (slot_us, job_id, trigger_id, attempt) DO UPDATE SET
                token = excluded.token, node = excluded.node, state = excluded.state,
                started_us = excluded.started_us, finished_us = excluded.finished_us,
                code = excluded.code, error = excluded.error;
            UPDATE runs r SET state = 'claimed', attempt = r.attempt + 1, token = nextval('fence'),
                due_us = f.next_due_us, claimed_us = p_now, started_us = NULL, finished_us = NULL,
                code = NULL, error = '', output_bytes = 0, truncated = false,
                interruptions = r.interruptions + (f.state = 'cancelled')::int,
                waited_for = was.waited_for
            WHERE r.slot_us = was.slot_us AND r.job_id = was.job_id
                AND r.trigger_id = was.trigger_id
            RETURNING r.* INTO run;
        END IF;
        IF f.failures = 'reset' THEN
            UPDATE jobs SET failures = 0 WHERE id = was.job_id AND failures > 0;
        ELSIF f.failures = 'count' THEN
            UPDATE jobs SET failures = failures + 1 WHERE id = was.job_id;
            UPDATE jobs SET parked = failures || ' failed runs in a row', updated_us = f.finished_us
            WHERE id = was.job_id AND parked = '' AND f.park_after > 0 AND failures >= f.park_after;
        END IF;
        IF f."then" <> '[]' THEN
            PERFORM queue_followers_3(locked, f."then", p_now);
        END IF;
        outcome := 'stored';
        RETURN NEXT;
    END LOOP;
END
$$;

-- As before, but a run that has only waited may keep what it waits for.
CREATE OR REPLACE FUNCTION recover_3(p_now bigint, p_verdicts jsonb) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    v record;
    was runs;
    locked bigint[];
    count bigint := 0;
BEGIN
    FOR v IN SELECT * FROM jsonb_to_recordset(p_verdicts) AS x (run jsonb, state text, reason text,
        "then" jsonb, has_only_waited boolean, waited_for text)
    LOOP
        was := jsonb_populate_record(NULL::runs, v.run || (v.run -> 'key'));
        locked := lock_jobs_3(was.job_id || ARRAY(
            SELECT (t #>> '{key,job_id}')::bigint FROM jsonb_array_elements(v."then") t));
        CONTINUE WHEN locked IS NULL;
        SELECT r.* INTO was FROM runs r WHERE r.slot_us = was.slot_us AND r.job_id = was.job_id
            AND r.trigger_id = was.trigger_id AND r.attempt = was.attempt AND r.token = was.token
            AND r.state || '' = was.state AND was.state IN ('claimed', 'running')
        FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        IF v.state = 'lost' THEN
            UPDATE runs SET state = 'lost', reason = v.reason, finished_us = p_now
            WHERE slot_us = was.slot_us AND job_id = was.job_id AND trigger_id = was.trigger_id;
            PERFORM queue_followers_3(locked, v."then", p_now);
        ELSIF v.has_only_waited THEN
            UPDATE runs SET waited_for = v.waited_for
            WHERE slot_us = was.slot_us AND job_id = was.job_id AND trigger_id = was.trigger_id;
            PERFORM hand_back_3(p_now, ARRAY[was.slot_us], ARRAY[was.job_id], ARRAY[was.trigger_id],
                ARRAY[was.attempt], ARRAY[was.token], ARRAY[v.reason]);
        ELSE
            INSERT INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state,
                started_us, finished_us, code, error)
            VALUES (was.slot_us, was.job_id, was.trigger_id, was.attempt, was.token, was.node,
                'lost', was.started_us, p_now, NULL, v.reason)
            ON CONFLICT (slot_us, job_id, trigger_id, attempt) DO UPDATE SET
                token = excluded.token, node = excluded.node, state = excluded.state,
                started_us = excluded.started_us, finished_us = excluded.finished_us,
                code = excluded.code, error = excluded.error;
            UPDATE runs SET state = 'queued', attempt = attempt + 1, crashes = crashes + 1,
                reason = v.reason, node = '', claimed_us = NULL, started_us = NULL,
                waited_for = NULL
            WHERE slot_us = was.slot_us AND job_id = was.job_id AND trigger_id = was.trigger_id;
        END IF;
        count := count + 1;
    END LOOP;
    IF count > 0 THEN
        UPDATE counters SET value = value + 1 WHERE name = 'changes';
    END IF;
    RETURN count;
END
$$;

-- As before, but the run keeps its number of interruptions.
CREATE OR REPLACE FUNCTION finish_4(p_slot bigint[], p_job bigint[], p_trigger text[],
    p_attempt bigint[], p_token bigint[], p_state text[], p_started bigint[], p_finished bigint[],
    p_code bigint[], p_error text[], p_reason text[], p_bytes bigint[], p_truncated boolean[],
    p_failures text[], p_park bigint[], p_cpu bigint[], p_memory bigint[]) RETURNS void
    LANGUAGE plpgsql
    SET lock_timeout TO '20ms'
    AS $$
DECLARE
    counted bigint[];
    ended bigint;
BEGIN
    -- First, and by id, like all functions that wait for jobs. Few ends change a number of failures.
    counted := ARRAY(SELECT a.job FROM unnest(p_job, p_failures) AS a (job, failures)
        WHERE a.failures = 'count')
        || ARRAY(SELECT id FROM jobs WHERE failures > 0 AND id = ANY (p_job));
    IF counted <> '{}' THEN
        PERFORM 1 FROM jobs WHERE id = ANY (counted) ORDER BY id FOR NO KEY UPDATE;
    END IF;
    WITH gone AS (
        DELETE FROM runs r
        USING unnest(p_slot, p_job, p_trigger, p_attempt, p_token, p_state, p_started, p_finished,
            p_code, p_error, p_reason, p_bytes, p_truncated, p_cpu, p_memory)
            AS a (slot, job, trigger, attempt, token, state, started, finished, code, error, reason,
            bytes, truncated, cpu, memory)
        WHERE r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger AND r.attempt = a.attempt AND r.token = a.token
            AND r.token > 0 AND r.state || '' IN ('claimed', 'running') AND NOT r.cancel_requested
        RETURNING r.slot_us, r.job_id, r.trigger_id, r.project_id, r.version, a.state, r.cause,
            a.reason, r.attempt, r.token, r.node, r.due_us, r.claimed_us, a.started, a.finished,
            a.code, a.error, a.bytes, a.truncated, r.until_us, r.slots, r.cancel_requested,
            r.crashes, r.parent, r.input, a.cpu, a.memory, r.waited_for, r.interruptions
    )
    INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        attempt, token, node, due_us, claimed_us, started_us, finished_us, code, error,
        output_bytes, truncated, until_us, slots, cancel_requested, crashes, parent, input,
        cpu_ms, memory_bytes, waited_for, interruptions)
    SELECT * FROM gone;
    GET DIAGNOSTICS ended = ROW_COUNT;
    IF ended <> cardinality(p_slot) THEN
        RAISE EXCEPTION 'not plain' USING ERRCODE = 'EB001';
    END IF;
    IF counted <> '{}' THEN
        -- In the order of the ends: a success resets the failures before it.
        UPDATE jobs j SET failures = n.failures + CASE WHEN n.reset > 0 THEN 0 ELSE j.failures END
        FROM (SELECT a.job, max(a.reset) AS reset,
                count(*) FILTER (WHERE a.failures = 'count' AND a.place > a.reset) AS failures
            FROM (SELECT u.*, coalesce(max(place) FILTER (WHERE failures = 'reset')
                    OVER (PARTITION BY job), 0) AS reset
                FROM unnest(p_job, p_failures) WITH ORDINALITY AS u (job, failures, place)
                WHERE u.failures <> 'keep' AND u.job = ANY (counted)) a
            GROUP BY a.job) n
        WHERE j.id = ANY (ARRAY[n.job]);
        UPDATE jobs j SET parked = j.failures || ' failed runs in a row', updated_us = a.finished
        FROM unnest(p_job, p_failures, p_park, p_finished) AS a (job, failures, park, finished)
        WHERE j.id = ANY (ARRAY[a.job]) AND a.failures = 'count' AND a.park > 0
            AND j.failures >= a.park AND j.parked = '';
    END IF;
END
$$;
