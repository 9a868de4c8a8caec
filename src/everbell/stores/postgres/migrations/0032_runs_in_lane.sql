-- A queued run has the lane of its job. This is a migration of its own, because one that locks both
-- jobs and runs would wait for the nodes, and they for it.
-- `waited_for`: the last cause of waiting that a node has named for the run, such as 'rate'.
LOCK TABLE ledger;  -- the view before its tables, in the order in which readers lock them
ALTER TABLE runs ADD COLUMN lane_hash bigint NOT NULL DEFAULT 0, ADD COLUMN waited_for text;
-- Functions move whole rows there, so it needs the hash too.
ALTER TABLE ended_runs ADD COLUMN lane_hash bigint, ADD COLUMN waited_for text;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;
CREATE INDEX runs_in_lane
    ON runs (project_id, (lane_hash * 65536 + line), due_us, slot_us, job_id, trigger_id)
    WHERE state = 'queued';

CREATE OR REPLACE FUNCTION join_line() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    SELECT coalesce(max(line), 0), coalesce(max(lane_hash), 0) INTO NEW.line, NEW.lane_hash
    FROM everbell.jobs WHERE id = NEW.job_id;
    RETURN NEW;
END
$$;

-- As decide_5, but a queued slot also stores what it waits for.
CREATE FUNCTION decide_6(p_node text, p_now bigint, p_job bigint[], p_version bigint[],
    p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[],
    c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[],
    m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[],
    m_reason text[], m_due bigint[], m_waited_for text[], OUT stale bigint[], OUT blocked bigint[],
    OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[])
    LANGUAGE plpgsql
    AS $$
BEGIN
    SELECT * INTO stale, blocked, met, won_jobs, won_slots, tokens FROM decide_3(p_node, p_now,
        p_job, p_version, p_cursor, p_next, p_quarantine, p_ranged, c_job, c_slot, c_due, c_cause,
        c_most, m_job, m_slot, m_until, m_count, m_state, m_cause, m_reason);
    UPDATE runs r SET due_us = coalesce(m.due, r.due_us), waited_for = m.waited_for
    FROM unnest(m_job, m_slot, m_due, m_waited_for) AS m (job, slot, due, waited_for)
    WHERE (m.due IS NOT NULL OR m.waited_for IS NOT NULL)
        AND r.slot_us = ANY (ARRAY[m.slot]) AND r.job_id = ANY (ARRAY[m.job]) AND r.trigger_id = ''
        AND r.xmin = pg_current_xact_id()::xid;  -- only rows that this transaction has inserted
END
$$;

-- As before, but a run that has only waited gets neither a new attempt nor a crash.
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
        "then" jsonb, has_only_waited boolean)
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
            UPDATE runs SET waited_for = NULL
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

-- As before, but the run keeps what it has waited for.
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
            r.crashes, r.parent, r.input, a.cpu, a.memory, r.waited_for
    )
    INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        attempt, token, node, due_us, claimed_us, started_us, finished_us, code, error,
        output_bytes, truncated, until_us, slots, cancel_requested, crashes, parent, input,
        cpu_ms, memory_bytes, waited_for)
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
