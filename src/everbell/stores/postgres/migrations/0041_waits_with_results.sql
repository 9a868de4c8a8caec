-- As finish_4, but a result also stores what its run has waited for.
CREATE FUNCTION finish_5(p_slot bigint[], p_job bigint[], p_trigger text[],
    p_attempt bigint[], p_token bigint[], p_state text[], p_started bigint[], p_finished bigint[],
    p_code bigint[], p_error text[], p_reason text[], p_bytes bigint[], p_truncated boolean[],
    p_failures text[], p_park bigint[], p_cpu bigint[], p_memory bigint[],
    p_waited_for text[]) RETURNS void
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
            p_code, p_error, p_reason, p_bytes, p_truncated, p_cpu, p_memory, p_waited_for)
            AS a (slot, job, trigger, attempt, token, state, started, finished, code, error, reason,
            bytes, truncated, cpu, memory, waited_for)
        WHERE r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger AND r.attempt = a.attempt AND r.token = a.token
            AND r.token > 0 AND r.state || '' IN ('claimed', 'running') AND NOT r.cancel_requested
        RETURNING r.slot_us, r.job_id, r.trigger_id, r.project_id, r.version, a.state, r.cause,
            a.reason, r.attempt, r.token, r.node, r.due_us, r.claimed_us, a.started, a.finished,
            a.code, a.error, a.bytes, a.truncated, r.until_us, r.slots, r.cancel_requested,
            r.crashes, r.parent, r.input, a.cpu, a.memory, coalesce(a.waited_for, r.waited_for),
            r.interruptions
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

-- As before, but a result also stores what its run has waited for.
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
            run.waited_for := coalesce(was.waited_for, run.waited_for);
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
