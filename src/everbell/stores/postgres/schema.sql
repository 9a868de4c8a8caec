-- The current schema, for reading: what the files in migrations/ add up to. `make schema` writes
-- it, and a test compares it with a migrated database. Nodes add a partition for each day.
-- Functions end with a number; nodes of earlier releases still call the lower ones.

CREATE SCHEMA everbell;
SET search_path = everbell;
SET check_function_bodies = false;

CREATE FUNCTION add_failures_4(p_failures jsonb, p_renews boolean) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    f record;
    run record;
    added bigint := 0;
BEGIN
    FOR f IN SELECT g.slot, g.job, g.trigger, g.needs_input,
            coalesce(l.work_slot_us, g.work_slot) AS work_slot,
            coalesce(l.work_trigger_id, g.work_trigger) AS work_trigger
        FROM (SELECT (v ->> 0)::bigint AS slot, (v ->> 1)::bigint AS job, v ->> 2 AS trigger,
                (v ->> 3)::bigint AS work_slot, v ->> 4 AS work_trigger,
                (v ->> 5)::boolean AS needs_input
            FROM jsonb_array_elements(p_failures) v) g
        LEFT JOIN LATERAL (SELECT * FROM run_links
            WHERE slot_us = g.slot AND job_id = g.job AND trigger_id = g.trigger LIMIT 1) l ON true
    LOOP
        SELECT project_id, finished_us, input IS NOT NULL AS has_input INTO run FROM ledger
        WHERE slot_us = f.slot AND job_id = f.job AND trigger_id = f.trigger
            AND (state IN ('failed', 'lost', 'timed_out', 'missed')
                OR state = 'skipped' AND reason IN ('held', 'overlap', 'backlog', 'queue_full'));
        CONTINUE WHEN NOT FOUND;
        CONTINUE WHEN f.needs_input AND NOT run.has_input AND NOT EXISTS (SELECT 1 FROM failed_work
            WHERE job_id = f.job AND slot_us = f.work_slot AND trigger_id = f.work_trigger);
        -- Another run has done the work.
        CONTINUE WHEN EXISTS (SELECT 1
            FROM (SELECT f.work_slot AS slot, f.work_trigger AS trigger
                UNION ALL SELECT slot_us, trigger_id FROM run_links WHERE job_id = f.job
                    AND work_slot_us = f.work_slot AND work_trigger_id = f.work_trigger) k
            CROSS JOIN LATERAL (SELECT state, started_us FROM ledger
                WHERE slot_us = k.slot AND job_id = f.job AND trigger_id = k.trigger LIMIT 1) r
            WHERE r.state = 'succeeded' OR r.state = 'skipped' AND r.started_us IS NOT NULL);
        -- A later slot, or a manual run without input, has made a slot good: see stores/work.py.
        CONTINUE WHEN f.work_trigger = '' AND (
            EXISTS (SELECT 1 FROM jobs WHERE id = f.job AND next_slot_us > f.work_slot)
            OR EXISTS (SELECT 1 FROM ledger r
                WHERE r.job_id = f.job AND r.slot_us > f.work_slot - 86400000000
                    AND (r.trigger_id = '' AND r.slot_us > f.work_slot
                        OR r.cause IN ('manual', 'retry') AND r.input IS NULL AND r.parent = ''
                        AND r.trigger_id NOT LIKE 'at-%' AND r.trigger_id NOT LIKE 'r%t'
                        AND r.finished_us >= f.work_slot AND (r.state = 'succeeded'
                            OR r.state = 'skipped' AND r.started_us IS NOT NULL))));
        INSERT INTO failed_work AS w (slot_us, job_id, trigger_id, project_id, failed_us,
            last_slot_us, last_trigger_id)
        VALUES (f.work_slot, f.job, f.work_trigger, run.project_id, run.finished_us, f.slot, f.trigger)
        ON CONFLICT (job_id, slot_us, trigger_id) DO UPDATE
        SET last_slot_us = f.slot, last_trigger_id = f.trigger
        WHERE p_renews AND w.last_trigger_id <> f.trigger;
        added := added + FOUND::int;
    END LOOP;
    RETURN added;
END
$$;

CREATE FUNCTION decide_3(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[], c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[], m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[], m_reason text[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF may_claim_4() THEN
        SELECT * INTO stale, blocked, met, won_jobs, won_slots, tokens FROM decide_4(p_node, p_now,
            p_job, p_version, p_cursor, p_next, p_quarantine, p_ranged, c_job, c_slot, c_due,
            c_cause, c_most, m_job, m_slot, m_until, m_count, m_state, m_cause, m_reason);
    ELSE
        stale := p_job;
        blocked := '{}';
        met := '{}';
        won_jobs := '{}';
        won_slots := '{}';
        tokens := '{}';
    END IF;
END
$$;

CREATE FUNCTION decide_4(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[], c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[], m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[], m_reason text[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
DECLARE
    refused bigint[];
    taken bigint[];
BEGIN
    -- First, so that the following statements see everything that was committed before. While a job
    -- is locked, none of its slots gets a row; a run that ends is in one of the two tables.
    stale := ARRAY(SELECT unnest(p_job) EXCEPT SELECT unnest(ARRAY(
        SELECT j.id FROM unnest(p_job, p_version, p_cursor) AS a (job, version, cursor_us)
        JOIN jobs j ON j.id = ANY (ARRAY[a.job]) AND j.version = a.version
            AND j.next_slot_us = a.cursor_us AND j.enabled AND j.parked || '' = ''
            AND j.quarantined = '' AND j.held = 0
        FOR NO KEY UPDATE OF j SKIP LOCKED)));
    -- Claims of slots that already have a row don't count, and create no run.
    taken := ARRAY(SELECT c.place FROM unnest(c_job, c_slot) WITH ORDINALITY AS c (job, slot, place)
        WHERE (SELECT true FROM ledger r WHERE r.slot_us = c.slot AND r.job_id = c.job
            AND r.trigger_id = '' LIMIT 1));
    blocked := ARRAY(SELECT DISTINCT c.job
        FROM (SELECT *, row_number() OVER (PARTITION BY job ORDER BY place) AS nth
            FROM unnest(c_job, c_most) WITH ORDINALITY AS u (job, most, place)
            WHERE place <> ALL (taken) AND job <> ALL (stale)) c
        WHERE c.most < c.nth + (SELECT count(*) FROM runs r
            WHERE r.job_id = c.job AND r.state IN ('claimed', 'running')));
    refused := stale || blocked;
    met := ARRAY(SELECT DISTINCT m.job FROM unnest(m_job, m_slot, m_until) AS m (job, slot, until)
        WHERE m.until IS NOT NULL AND m.job <> ALL (refused) AND (SELECT true FROM ledger r
            WHERE r.job_id = m.job AND r.trigger_id = '' AND r.slot_us BETWEEN m.slot AND m.until
            LIMIT 1));
    refused := refused || met;
    WITH new AS MATERIALIZED (
        SELECT m.*, j.project_id, j.version
        FROM unnest(m_job, m_slot, m_until, m_count, m_state, m_cause, m_reason)
            AS m (job, slot, until, count, state, cause, reason)
        JOIN jobs j ON j.id = ANY (ARRAY[m.job])
        WHERE m.job <> ALL (refused) AND (SELECT true FROM ledger r WHERE r.slot_us = m.slot
            AND r.job_id = m.job AND r.trigger_id = '' LIMIT 1) IS NULL
    ), queued AS (
        INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
            due_us)
        SELECT slot, job, '', project_id, version, state, cause, reason, slot
        FROM new WHERE state = 'queued'
        ON CONFLICT DO NOTHING
    )
    INSERT INTO ended_runs (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots)
    SELECT slot, job, '', project_id, version, state, cause, reason, slot, p_now, until, count
    FROM new WHERE state <> 'queued'
    ON CONFLICT DO NOTHING;
    WITH made AS (
        INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, token,
            node, due_us, claimed_us)
        SELECT c.slot, c.job, '', j.project_id, j.version, 'claimed', c.cause, nextval('fence'),
            p_node, c.due, p_now
        FROM unnest(c_job, c_slot, c_due, c_cause) WITH ORDINALITY
            AS c (job, slot, due, cause, place)
        JOIN jobs j ON j.id = ANY (ARRAY[c.job])
        WHERE c.job <> ALL (refused) AND c.place <> ALL (taken)
        RETURNING job_id, slot_us, token
    )
    SELECT coalesce(array_agg(m.job_id), '{}'), coalesce(array_agg(m.slot_us), '{}'),
        coalesce(array_agg(m.token), '{}')
    INTO won_jobs, won_slots, tokens FROM made m;
    UPDATE jobs j SET quarantined = a.quarantine,
        next_slot_us = CASE a.quarantine WHEN '' THEN a.next_us ELSE j.next_slot_us END,
        updated_us = CASE a.quarantine WHEN '' THEN j.updated_us ELSE p_now END,
        ranged_until_us = greatest(j.ranged_until_us, a.ranged)
    FROM unnest(p_job, p_next, p_quarantine, p_ranged) AS a (job, next_us, quarantine, ranged)
    WHERE j.id = ANY (ARRAY[a.job]) AND a.job <> ALL (refused);
END
$$;

CREATE FUNCTION decide_5(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[], c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[], m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[], m_reason text[], m_due bigint[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
BEGIN
    SELECT * INTO stale, blocked, met, won_jobs, won_slots, tokens FROM decide_3(p_node, p_now,
        p_job, p_version, p_cursor, p_next, p_quarantine, p_ranged, c_job, c_slot, c_due, c_cause,
        c_most, m_job, m_slot, m_until, m_count, m_state, m_cause, m_reason);
    -- Only rows that this transaction has inserted.
    UPDATE runs r SET due_us = m.due FROM unnest(m_job, m_slot, m_due) AS m (job, slot, due)
    WHERE m.due IS NOT NULL AND r.slot_us = ANY (ARRAY[m.slot]) AND r.job_id = ANY (ARRAY[m.job])
        AND r.trigger_id = '' AND r.xmin = pg_current_xact_id()::xid;
END
$$;

CREATE FUNCTION decide_6(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[], c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[], m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[], m_reason text[], m_due bigint[], m_waited_for text[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[]) RETURNS record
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

CREATE FUNCTION decide_7(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[], c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[], m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[], m_reason text[], m_due bigint[], m_waited_for text[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[], OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[]) RETURNS record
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

CREATE FUNCTION decide_fast_5(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_slot bigint[], p_due bigint[], p_cause text[], p_most bigint[], OUT won_jobs bigint[], OUT tokens bigint[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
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

CREATE FUNCTION decide_fast_6(p_node text, p_now bigint, p_job bigint[], p_version bigint[], p_cursor bigint[], p_next bigint[], p_slot bigint[], p_due bigint[], p_cause text[], p_most bigint[], OUT won_jobs bigint[], OUT tokens bigint[]) RETURNS record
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

CREATE FUNCTION drop_day_2(p_before bigint, OUT dropped text, OUT gone bigint) RETURNS record
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'everbell', 'pg_temp'
    SET lock_timeout TO '250ms'
    AS $$
DECLARE
    old partitions;
    kept text[] := '{}';
BEGIN
    gone := 0;
    LOOP
        SELECT * INTO old FROM partitions p WHERE p.to_us <= p_before AND p.name <> ALL (kept)
            AND NOT EXISTS
                (SELECT 1 FROM runs r WHERE r.slot_us >= p.from_us AND r.slot_us < p.to_us)
        ORDER BY p.to_us, p.parent = 'ended_runs' LIMIT 1 FOR UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            RETURN;
        END IF;
        EXIT WHEN NOT has_kept_range(old, p_before);
        kept := kept || old.name;
    END LOOP;
    EXECUTE format('LOCK TABLE %I IN SHARE MODE', old.name);
    -- Output that was written until now belongs to a run that is visible here.
    IF EXISTS (SELECT 1 FROM runs r WHERE r.slot_us >= old.from_us AND r.slot_us < old.to_us) THEN
        RETURN;
    END IF;
    -- Again, because a range may have been stored before the lock was taken.
    IF has_kept_range(old, p_before) THEN
        RETURN;
    END IF;
    IF old.parent = 'ended_runs' THEN
        -- A range of slots can keep this partition after those of the day's output and attempts
        -- were dropped. Rows that came later are in the default partitions.
        DELETE FROM output_rest WHERE slot_us >= old.from_us AND slot_us < old.to_us;
        DELETE FROM attempts_rest WHERE slot_us >= old.from_us AND slot_us < old.to_us;
        -- Counting many millions of rows would take too long.
        IF pg_table_size(old.name::regclass) < 268435456 THEN
            EXECUTE format('SELECT count(*) FROM %I', old.name) INTO gone;
        ELSE
            SELECT greatest(reltuples::bigint, pg_table_size(oid) / 256) INTO gone FROM pg_class
            WHERE oid = old.name::regclass;
        END IF;
    END IF;
    EXECUTE format('DROP TABLE %I', old.name);
    DELETE FROM partitions WHERE name = old.name;
    dropped := old.name;
END
$$;

CREATE FUNCTION finish_4(p_slot bigint[], p_job bigint[], p_trigger text[], p_attempt bigint[], p_token bigint[], p_state text[], p_started bigint[], p_finished bigint[], p_code bigint[], p_error text[], p_reason text[], p_bytes bigint[], p_truncated boolean[], p_failures text[], p_park bigint[], p_cpu bigint[], p_memory bigint[]) RETURNS void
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

CREATE FUNCTION finish_5(p_slot bigint[], p_job bigint[], p_trigger text[], p_attempt bigint[], p_token bigint[], p_state text[], p_started bigint[], p_finished bigint[], p_code bigint[], p_error text[], p_reason text[], p_bytes bigint[], p_truncated boolean[], p_failures text[], p_park bigint[], p_cpu bigint[], p_memory bigint[], p_waited_for text[]) RETURNS void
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

CREATE FUNCTION hand_back_3(p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[], p_attempt bigint[], p_token bigint[], p_reason text[]) RETURNS bigint[]
    LANGUAGE plpgsql
    AS $$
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

CREATE TABLE partitions (
    name text NOT NULL,
    parent text NOT NULL,
    from_us bigint NOT NULL,
    to_us bigint NOT NULL
);

CREATE FUNCTION has_kept_range(p_day partitions, p_before bigint) RETURNS boolean
    LANGUAGE plpgsql
    SET search_path TO 'everbell', 'pg_temp'
    AS $_$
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
$_$;

CREATE TABLE jobs (
    id bigint NOT NULL,
    project_id bigint NOT NULL,
    version bigint NOT NULL,
    enabled boolean NOT NULL,
    parked text DEFAULT ''::text NOT NULL,
    quarantined text DEFAULT ''::text NOT NULL,
    held bigint DEFAULT 0 NOT NULL,
    limited boolean DEFAULT false NOT NULL,
    failures bigint DEFAULT 0 NOT NULL,
    max_active bigint,
    next_slot_us bigint,
    release_policy text DEFAULT ''::text NOT NULL,
    release_until_us bigint DEFAULT 0 NOT NULL,
    ranged_until_us bigint DEFAULT 0 NOT NULL,
    created_us bigint NOT NULL,
    updated_us bigint NOT NULL,
    needs_worker boolean DEFAULT true NOT NULL,
    run_on text DEFAULT ''::text NOT NULL,
    copy_of bigint DEFAULT 0 NOT NULL,
    line bigint DEFAULT 0 NOT NULL,
    lane_hash bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.05', autovacuum_analyze_scale_factor='0.05');

CREATE TABLE runs (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    project_id bigint NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    cause text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    attempt bigint DEFAULT 1 NOT NULL,
    token bigint DEFAULT 0 NOT NULL,
    node text DEFAULT ''::text NOT NULL,
    due_us bigint NOT NULL,
    claimed_us bigint,
    started_us bigint,
    finished_us bigint,
    code bigint,
    error text DEFAULT ''::text NOT NULL,
    output_bytes bigint DEFAULT 0 NOT NULL,
    truncated boolean DEFAULT false NOT NULL,
    until_us bigint,
    slots bigint DEFAULT 1 NOT NULL,
    cancel_requested boolean DEFAULT false NOT NULL,
    crashes bigint DEFAULT 0 NOT NULL,
    parent text DEFAULT ''::text NOT NULL,
    input text,
    line bigint DEFAULT 0 NOT NULL,
    cpu_ms bigint,
    memory_bytes bigint,
    lane_hash bigint DEFAULT 0 NOT NULL,
    waited_for text,
    interruptions bigint DEFAULT 0 NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.05', autovacuum_analyze_scale_factor='0.05');

CREATE FUNCTION has_place_1(p_job jobs, p_run runs, p_now bigint) RETURNS boolean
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

CREATE FUNCTION instr(text, text) RETURNS integer
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$SELECT strpos($1, $2)$_$;

CREATE FUNCTION join_line() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    SELECT coalesce(max(line), 0), coalesce(max(lane_hash), 0) INTO NEW.line, NEW.lane_hash
    FROM jobs WHERE id = NEW.job_id;
    RETURN NEW;
END
$$;

CREATE FUNCTION keep_ended_once() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'everbell', 'pg_temp'
    AS $$
BEGIN
    IF EXISTS (SELECT 1 FROM ended_runs e WHERE e.slot_us = NEW.slot_us AND e.job_id = NEW.job_id
        AND e.trigger_id = NEW.trigger_id) THEN
        RETURN NULL;
    END IF;
    RETURN NEW;
END
$$;

CREATE FUNCTION limits_allow_3(p_job bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM 1 FROM counters WHERE name = 'limits' FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    RETURN NOT EXISTS (SELECT 1 FROM job_limits l WHERE l.job_id = p_job
        AND coalesce((SELECT m.most FROM limits m WHERE m.project_id = l.project_id
            AND m.name = l.name), 1)
        <= (SELECT count(*) FROM job_limits u JOIN runs r ON r.job_id = u.job_id
                AND r.state IN ('claimed', 'running')
            WHERE u.project_id = l.project_id AND u.name = l.name)
        + (SELECT count(*) FROM lingering g
            JOIN lingering_limits k USING (slot_us, job_id, trigger_id, attempt)
            WHERE g.project_id = l.project_id AND k.name = l.name
                AND g.node IN (SELECT n.id FROM nodes n WHERE n.state NOT IN ('dead', 'left'))));
END
$$;

CREATE FUNCTION lock_jobs_3(p_ids bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql
    AS $$
DECLARE
    locked bigint[];
BEGIN
    locked := ARRAY(SELECT id FROM jobs WHERE id = ANY (p_ids) FOR NO KEY UPDATE SKIP LOCKED);
    IF EXISTS (SELECT 1 FROM jobs WHERE id = ANY (p_ids) AND id <> ALL (locked)) THEN
        RETURN NULL;
    END IF;
    RETURN locked;
END
$$;

CREATE FUNCTION make_day_2(p_day bigint) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'everbell', 'pg_temp'
    SET lock_timeout TO '250ms'
    AS $$
DECLARE
    low bigint := p_day * 86400000000;
    high bigint := low + 86400000000;
    whole text;
    child text;
BEGIN
    PERFORM pg_advisory_xact_lock(1163281970);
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

CREATE FUNCTION mark_running_3(p_begins boolean, p_slot bigint[], p_job bigint[], p_trigger text[], p_attempt bigint[], p_token bigint[], p_started bigint[]) RETURNS text[]
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF p_begins AND EXISTS (SELECT FROM holds WHERE scope = 'all') THEN
        RETURN array_fill('stale'::text, ARRAY[cardinality(p_slot)]);
    END IF;
    RETURN mark_running_4(p_begins, p_slot, p_job, p_trigger, p_attempt, p_token, p_started);
END
$$;

CREATE FUNCTION mark_running_4(p_begins boolean, p_slot bigint[], p_job bigint[], p_trigger text[], p_attempt bigint[], p_token bigint[], p_started bigint[]) RETURNS text[]
    LANGUAGE plpgsql
    AS $$
BEGIN
    WITH locked AS MATERIALIZED (
        SELECT a.* FROM unnest(p_slot, p_job, p_trigger, p_attempt, p_token, p_started)
            AS a (slot, job, trigger, attempt, token, started)
        JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger AND r.attempt = a.attempt AND r.token = a.token
            AND r.state || '' IN ('claimed', 'running')
        JOIN jobs j ON j.id = ANY (ARRAY[a.job])
        WHERE NOT p_begins OR may_start_3(j, r)
        FOR NO KEY UPDATE OF r SKIP LOCKED
    )
    UPDATE runs r SET state = 'running', started_us = a.started FROM locked a
    WHERE r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
        AND r.trigger_id = a.trigger;
    RETURN ARRAY(SELECT CASE WHEN r.state = 'running' AND r.started_us = a.started THEN 'stored'
            WHEN r.job_id IS NULL OR p_begins AND NOT may_start_3(j, r) THEN 'stale'
            ELSE 'busy' END
        FROM unnest(p_slot, p_job, p_trigger, p_attempt, p_token, p_started) WITH ORDINALITY
            AS a (slot, job, trigger, attempt, token, started, place)
        LEFT JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger AND r.attempt = a.attempt AND r.token = a.token
            AND r.state || '' IN ('claimed', 'running')
        LEFT JOIN jobs j ON j.id = ANY (ARRAY[a.job])
        ORDER BY a.place);
END
$$;

CREATE FUNCTION may_claim_4() RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF NOT pg_try_advisory_xact_lock_shared(1163281971) THEN
        RETURN false;
    END IF;
    RETURN NOT EXISTS (SELECT FROM holds WHERE scope = 'all');
END
$$;

CREATE FUNCTION may_start_3(j jobs, r runs) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT (j.held = 0 OR r.attempt > r.crashes + 1 AND NOT pauses_retries_1(j))
        AND j.quarantined = ''
        AND (r.attempt > 1
            OR (r.cause = 'manual' AND r.trigger_id NOT LIKE 'at-%' AND r.trigger_id NOT LIKE 'i%')
            OR (j.enabled AND j.parked = ''))
$$;

CREATE FUNCTION pauses_retries_1(j jobs) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT EXISTS (SELECT FROM holds WHERE pause_retries
        AND (scope = 'job' AND target_id IN (j.id, j.copy_of)
            OR scope = 'project' AND target_id = j.project_id AND NOT EXISTS (SELECT FROM definitions
                WHERE job_id = j.id
                AND substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"')))
$$;

CREATE FUNCTION queue_followers_3(p_jobs bigint[], p_runs jsonb, p_now bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, cause, due_us, state,
        reason, finished_us, parent)
    SELECT k.slot_us, k.job_id, k.trigger_id, t.project_id, t.version, t.trigger, t.due_us,
        CASE WHEN starts THEN 'queued' ELSE 'skipped' END,
        CASE WHEN starts THEN t.reason ELSE 'disabled' END,
        CASE WHEN starts THEN NULL ELSE p_now END,
        coalesce(t.parent, '')
    FROM jsonb_to_recordset(p_runs) AS t (key jsonb, project_id bigint, version bigint,
            trigger text, due_us bigint, reason text, parent text)
        CROSS JOIN LATERAL jsonb_to_record(t.key) AS k (slot_us bigint, job_id bigint,
            trigger_id text)
        JOIN jobs j ON j.id = k.job_id
        CROSS JOIN LATERAL (SELECT j.enabled OR t.trigger = 'manual' AS starts) s
    WHERE k.job_id = ANY (p_jobs) AND (SELECT true FROM ledger r WHERE r.slot_us = k.slot_us
        AND r.job_id = k.job_id AND r.trigger_id = k.trigger_id LIMIT 1) IS NULL
    ON CONFLICT DO NOTHING;
END
$$;

CREATE FUNCTION recover_3(p_now bigint, p_verdicts jsonb) RETURNS bigint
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

CREATE FUNCTION recover_4(p_now bigint, p_verdicts jsonb, p_failures jsonb) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    recovered bigint := recover_3(p_now, p_verdicts);
BEGIN
    PERFORM add_failures_4(p_failures, true);
    RETURN recovered;
END
$$;

CREATE FUNCTION settle_3(p_now bigint, p_finishes jsonb) RETURNS TABLE(outcome text, run runs)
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

CREATE FUNCTION settle_4(p_now bigint, p_finishes jsonb, p_failures jsonb) RETURNS TABLE(outcome text, run runs)
    LANGUAGE plpgsql
    AS $$
BEGIN
    RETURN QUERY SELECT s.outcome, s.run FROM settle_3(p_now, p_finishes) s;
    PERFORM add_failures_4(p_failures, true);
END
$$;

CREATE FUNCTION take_3(p_node text, p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[]) RETURNS TABLE(busy boolean, run runs)
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF NOT may_claim_4() THEN
        SELECT coalesce(array_agg(slot), '{}'), coalesce(array_agg(job), '{}'),
            coalesce(array_agg(what), '{}') INTO p_slot, p_job, p_trigger
        FROM unnest(p_slot, p_job, p_trigger) AS a (slot, job, what)
        WHERE job IN (SELECT job_id FROM definitions
            WHERE substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"')
        OR NOT EXISTS (SELECT FROM holds WHERE scope = 'all' AND pause_retries)
            AND (SELECT r.attempt > r.crashes + 1 FROM runs r
                WHERE r.slot_us = a.slot AND r.job_id = a.job AND r.trigger_id = a.what);
    END IF;
    RETURN QUERY SELECT * FROM take_4(p_node, p_now, p_slot, p_job, p_trigger);
END
$$;

CREATE FUNCTION take_4(p_node text, p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[]) RETURNS TABLE(busy boolean, run runs)
    LANGUAGE plpgsql
    AS $$
DECLARE
    job jobs;
    allowed boolean;
BEGIN
    FOR run IN SELECT r.* FROM unnest(p_slot, p_job, p_trigger) WITH ORDINALITY
            AS a (slot, job, trigger, place)
        JOIN runs r ON r.slot_us = ANY (ARRAY[a.slot]) AND r.job_id = ANY (ARRAY[a.job])
            AND r.trigger_id = a.trigger
        WHERE r.state || '' = 'queued' ORDER BY a.place
    LOOP
        -- Lock first, so that the following statements see everything that was committed before.
        SELECT j.* INTO job FROM jobs j WHERE j.id = run.job_id FOR NO KEY UPDATE SKIP LOCKED;
        allowed := CASE WHEN FOUND THEN may_start_3(job, run) END;
        -- The test message of an alert doesn't wait for the alert's other messages.
        IF allowed AND job.max_active IS NOT NULL AND NOT (job.line = 1 AND run.cause = 'manual'
                AND run.parent = '' AND run.input IS NULL) THEN
            SELECT count(*) + (SELECT count(*) FROM lingering g WHERE g.job_id = job.id
                AND g.node IN (SELECT n.id FROM nodes n WHERE n.state NOT IN ('dead', 'left')))
                < job.max_active INTO allowed FROM runs r
            WHERE r.job_id = job.id AND r.state IN ('claimed', 'running');
        END IF;
        IF allowed AND job.limited THEN
            allowed := limits_allow_3(job.id);
        END IF;
        IF allowed THEN
            PERFORM 1 FROM runs r WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id
                AND r.trigger_id = run.trigger_id AND r.state || '' = 'queued'
            FOR NO KEY UPDATE SKIP LOCKED;
            allowed := CASE WHEN FOUND THEN true END;
        END IF;
        CONTINUE WHEN NOT allowed;
        busy := allowed IS NULL;
        IF NOT busy THEN
            UPDATE runs r SET state = 'claimed', node = p_node, token = nextval('fence'),
                claimed_us = p_now, version = job.version
            WHERE r.slot_us = run.slot_us AND r.job_id = run.job_id
                AND r.trigger_id = run.trigger_id
            RETURNING r.* INTO run;
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

CREATE FUNCTION take_5(p_node text, p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[]) RETURNS SETOF runs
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

CREATE TABLE assignment (
    one boolean DEFAULT true NOT NULL,
    epoch bigint NOT NULL,
    nodes text[] NOT NULL,
    owners smallint[] NOT NULL,
    CONSTRAINT assignment_one_check CHECK (one)
);

CREATE TABLE attempts (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    attempt bigint NOT NULL,
    token bigint NOT NULL,
    node text NOT NULL,
    state text NOT NULL,
    started_us bigint,
    finished_us bigint,
    code bigint,
    error text NOT NULL
)
PARTITION BY RANGE (slot_us);

CREATE TABLE attempts_rest (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    attempt bigint NOT NULL,
    token bigint NOT NULL,
    node text NOT NULL,
    state text NOT NULL,
    started_us bigint,
    finished_us bigint,
    code bigint,
    error text NOT NULL
);

CREATE TABLE audit (
    id bigint NOT NULL,
    at_us bigint NOT NULL,
    who text NOT NULL,
    credential_id bigint NOT NULL,
    address text NOT NULL,
    request_id text NOT NULL,
    what text NOT NULL,
    kind text NOT NULL,
    target text NOT NULL,
    project_id bigint,
    before text NOT NULL,
    after text NOT NULL
);

ALTER TABLE audit ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME audit_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE blocked_lanes (
    project_id bigint NOT NULL,
    needs_worker boolean NOT NULL,
    lane bigint NOT NULL,
    node text NOT NULL,
    cause text NOT NULL
);

CREATE TABLE blocked_lines (
    project_id bigint NOT NULL,
    line bigint NOT NULL,
    node text NOT NULL,
    obstacle text NOT NULL
);

CREATE TABLE counters (
    name text NOT NULL,
    value bigint NOT NULL
);

CREATE TABLE credentials (
    id bigint NOT NULL,
    uuid text NOT NULL,
    name text NOT NULL,
    api_key text NOT NULL,
    secret_hash text NOT NULL,
    scopes text NOT NULL,
    project_id bigint,
    created_us bigint NOT NULL,
    expires_us bigint,
    archived boolean NOT NULL,
    old_hash text NOT NULL,
    old_until_us bigint NOT NULL,
    kind text DEFAULT 'key'::text NOT NULL,
    origin text DEFAULT ''::text NOT NULL,
    creator_kind text DEFAULT 'unknown'::text NOT NULL,
    creator_name text DEFAULT ''::text NOT NULL,
    creator_key_id bigint,
    creator_issuer text DEFAULT ''::text NOT NULL,
    creator_subject text DEFAULT ''::text NOT NULL
);

CREATE TABLE definitions (
    job_id bigint NOT NULL,
    owner_id bigint NOT NULL,
    uuid text NOT NULL,
    name text NOT NULL,
    folded_name text NOT NULL,
    definition text NOT NULL
);

CREATE TABLE deleted_jobs (
    job_id bigint NOT NULL,
    uuid text NOT NULL COLLATE pg_catalog."C",
    project_id bigint NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    deleted_us bigint NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL
);

CREATE TABLE drains (
    name text NOT NULL COLLATE pg_catalog."C",
    reason text NOT NULL,
    at_us bigint NOT NULL
);

CREATE TABLE earlier_actions (
    job_id bigint NOT NULL,
    version bigint NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL
);

CREATE TABLE ended_runs (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    project_id bigint NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    cause text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    attempt bigint DEFAULT 1 NOT NULL,
    token bigint DEFAULT 0 NOT NULL,
    node text DEFAULT ''::text NOT NULL,
    due_us bigint NOT NULL,
    claimed_us bigint,
    started_us bigint,
    finished_us bigint,
    code bigint,
    error text DEFAULT ''::text NOT NULL,
    output_bytes bigint DEFAULT 0 NOT NULL,
    truncated boolean DEFAULT false NOT NULL,
    until_us bigint,
    slots bigint DEFAULT 1 NOT NULL,
    cancel_requested boolean DEFAULT false NOT NULL,
    crashes bigint DEFAULT 0 NOT NULL,
    parent text DEFAULT ''::text NOT NULL,
    input text,
    line bigint,
    cpu_ms bigint,
    memory_bytes bigint,
    lane_hash bigint,
    waited_for text,
    interruptions bigint DEFAULT 0 NOT NULL
)
PARTITION BY RANGE (slot_us);

CREATE TABLE ended_runs_rest (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    project_id bigint NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    cause text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    attempt bigint DEFAULT 1 NOT NULL,
    token bigint DEFAULT 0 NOT NULL,
    node text DEFAULT ''::text NOT NULL,
    due_us bigint NOT NULL,
    claimed_us bigint,
    started_us bigint,
    finished_us bigint,
    code bigint,
    error text DEFAULT ''::text NOT NULL,
    output_bytes bigint DEFAULT 0 NOT NULL,
    truncated boolean DEFAULT false NOT NULL,
    until_us bigint,
    slots bigint DEFAULT 1 NOT NULL,
    cancel_requested boolean DEFAULT false NOT NULL,
    crashes bigint DEFAULT 0 NOT NULL,
    parent text DEFAULT ''::text NOT NULL,
    input text,
    line bigint,
    cpu_ms bigint,
    memory_bytes bigint,
    lane_hash bigint,
    waited_for text,
    interruptions bigint DEFAULT 0 NOT NULL
);

CREATE TABLE expired_work (
    job_id bigint NOT NULL,
    project_id bigint NOT NULL,
    amount bigint NOT NULL
);

CREATE TABLE failed_work (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    project_id bigint NOT NULL,
    failed_us bigint NOT NULL,
    last_slot_us bigint NOT NULL,
    last_trigger_id text NOT NULL COLLATE pg_catalog."C",
    dismissed_us bigint
);

CREATE SEQUENCE fence
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

CREATE TABLE holds (
    id bigint NOT NULL,
    scope text NOT NULL,
    target_id bigint NOT NULL,
    reason text NOT NULL,
    who text NOT NULL,
    created_us bigint NOT NULL,
    until_us bigint,
    choice text DEFAULT 'skip'::text NOT NULL,
    pause_retries boolean DEFAULT false NOT NULL
);

CREATE TABLE job_limits (
    project_id bigint NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    job_id bigint NOT NULL
);

CREATE TABLE job_versions (
    job_id bigint NOT NULL,
    version bigint NOT NULL,
    since_us bigint NOT NULL,
    enabled boolean NOT NULL,
    definition text NOT NULL
);

CREATE VIEW ledger AS
 SELECT runs.slot_us,
    runs.job_id,
    runs.trigger_id,
    runs.project_id,
    runs.version,
    runs.state,
    runs.cause,
    runs.reason,
    runs.attempt,
    runs.token,
    runs.node,
    runs.due_us,
    runs.claimed_us,
    runs.started_us,
    runs.finished_us,
    runs.code,
    runs.error,
    runs.output_bytes,
    runs.truncated,
    runs.until_us,
    runs.slots,
    runs.cancel_requested,
    runs.crashes,
    runs.parent,
    runs.input,
    runs.line,
    runs.cpu_ms,
    runs.memory_bytes,
    runs.lane_hash,
    runs.waited_for,
    runs.interruptions
   FROM runs
UNION ALL
 SELECT ended_runs.slot_us,
    ended_runs.job_id,
    ended_runs.trigger_id,
    ended_runs.project_id,
    ended_runs.version,
    ended_runs.state,
    ended_runs.cause,
    ended_runs.reason,
    ended_runs.attempt,
    ended_runs.token,
    ended_runs.node,
    ended_runs.due_us,
    ended_runs.claimed_us,
    ended_runs.started_us,
    ended_runs.finished_us,
    ended_runs.code,
    ended_runs.error,
    ended_runs.output_bytes,
    ended_runs.truncated,
    ended_runs.until_us,
    ended_runs.slots,
    ended_runs.cancel_requested,
    ended_runs.crashes,
    ended_runs.parent,
    ended_runs.input,
    ended_runs.line,
    ended_runs.cpu_ms,
    ended_runs.memory_bytes,
    ended_runs.lane_hash,
    ended_runs.waited_for,
    ended_runs.interruptions
   FROM ended_runs;

CREATE TABLE limits (
    project_id bigint NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    most bigint NOT NULL
);

CREATE TABLE lingering (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL,
    attempt bigint NOT NULL,
    node text NOT NULL,
    project_id bigint NOT NULL,
    job_name text NOT NULL,
    started_us bigint NOT NULL,
    cause text NOT NULL,
    cancel_requested boolean DEFAULT false NOT NULL
);

CREATE TABLE lingering_limits (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL,
    attempt bigint NOT NULL,
    name text NOT NULL
);

CREATE TABLE meta (
    key text NOT NULL,
    value text NOT NULL
);

CREATE TABLE nodes (
    id text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    host text NOT NULL,
    pid bigint NOT NULL,
    version text NOT NULL,
    started_us bigint NOT NULL,
    heartbeat_us bigint NOT NULL,
    lease_until_us bigint NOT NULL,
    state text NOT NULL,
    workers bigint NOT NULL,
    running bigint NOT NULL,
    queued bigint NOT NULL,
    rss_bytes bigint NOT NULL,
    cpu_percent double precision NOT NULL,
    address text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    roles text[] DEFAULT '{scheduler,worker,api}'::text[] NOT NULL,
    cores bigint DEFAULT 1 NOT NULL,
    machine_cpu double precision DEFAULT 0 NOT NULL,
    memory_total_bytes bigint DEFAULT 0 NOT NULL,
    memory_free_bytes bigint DEFAULT 0 NOT NULL,
    tzdata text DEFAULT ''::text NOT NULL,
    schema bigint DEFAULT 0 NOT NULL,
    clock_offset_s double precision,
    presence bigint,
    certain_us bigint DEFAULT 0 NOT NULL,
    labels text[] DEFAULT '{}'::text[] NOT NULL,
    has_crashed boolean DEFAULT false NOT NULL
);

CREATE TABLE output (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    attempt bigint NOT NULL,
    start bigint NOT NULL,
    stream text NOT NULL,
    at_us bigint NOT NULL,
    data bytea NOT NULL
)
PARTITION BY RANGE (slot_us);

CREATE TABLE output_rest (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    attempt bigint NOT NULL,
    start bigint NOT NULL,
    stream text NOT NULL,
    at_us bigint NOT NULL,
    data bytea NOT NULL
);

CREATE TABLE pending_reports (
    alert_id bigint NOT NULL,
    job_id bigint NOT NULL,
    event text NOT NULL,
    message_slot_us bigint NOT NULL,
    alert_version bigint NOT NULL,
    queued_us bigint NOT NULL
);

CREATE TABLE planned_holds (
    id bigint NOT NULL,
    scope text NOT NULL,
    target_id bigint NOT NULL,
    reason text NOT NULL,
    who text NOT NULL,
    created_us bigint NOT NULL,
    until_us bigint NOT NULL,
    choice text NOT NULL,
    pause_retries boolean NOT NULL
);

CREATE TABLE projects (
    id bigint NOT NULL,
    uuid text NOT NULL,
    name text NOT NULL,
    description text NOT NULL,
    created_us bigint NOT NULL,
    updated_us bigint NOT NULL
);

CREATE TABLE releases (
    id bigint NOT NULL,
    scope text NOT NULL,
    target_id bigint NOT NULL,
    from_us bigint NOT NULL,
    until_us bigint NOT NULL,
    choice text NOT NULL,
    set_back_us bigint,
    earlier text DEFAULT 'choice'::text NOT NULL
);

CREATE TABLE remembered (
    scope text NOT NULL,
    key text NOT NULL,
    value bytea NOT NULL,
    at_us bigint NOT NULL
);

CREATE TABLE request_answers (
    credential_id bigint NOT NULL,
    route text NOT NULL,
    key text NOT NULL,
    at_us bigint NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL
);

CREATE TABLE run_links (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL,
    trigger_id text NOT NULL COLLATE pg_catalog."C",
    work_slot_us bigint NOT NULL,
    work_trigger_id text NOT NULL COLLATE pg_catalog."C"
);

CREATE TABLE schema_version (
    number bigint NOT NULL
);

CREATE TABLE secrets (
    project_id bigint NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    hosts text NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL,
    created_us bigint NOT NULL,
    updated_us bigint NOT NULL
);

CREATE TABLE shard_loads (
    shard integer NOT NULL,
    weight double precision NOT NULL,
    at_us bigint NOT NULL,
    cpu double precision,
    memory double precision
);

CREATE TABLE signing_salts (
    project_id bigint NOT NULL,
    salt bigint NOT NULL,
    old_salt bigint NOT NULL,
    old_until_us bigint NOT NULL
);

CREATE TABLE spare_leases (
    node text NOT NULL COLLATE pg_catalog."C",
    until_us bigint NOT NULL
);

ALTER TABLE ONLY attempts ATTACH PARTITION attempts_rest DEFAULT;

ALTER TABLE ONLY ended_runs ATTACH PARTITION ended_runs_rest DEFAULT;

ALTER TABLE ONLY output ATTACH PARTITION output_rest DEFAULT;

ALTER TABLE ONLY assignment
    ADD CONSTRAINT assignment_pkey PRIMARY KEY (one);

ALTER TABLE ONLY attempts
    ADD CONSTRAINT attempts_pkey PRIMARY KEY (slot_us, job_id, trigger_id, attempt);

ALTER TABLE ONLY attempts_rest
    ADD CONSTRAINT attempts_rest_pkey PRIMARY KEY (slot_us, job_id, trigger_id, attempt);

ALTER TABLE ONLY audit
    ADD CONSTRAINT audit_pkey PRIMARY KEY (id);

ALTER TABLE ONLY blocked_lanes
    ADD CONSTRAINT blocked_lanes_pkey PRIMARY KEY (project_id, needs_worker, lane, node);

ALTER TABLE ONLY blocked_lines
    ADD CONSTRAINT blocked_lines_pkey PRIMARY KEY (project_id, line, node);

ALTER TABLE ONLY counters
    ADD CONSTRAINT counters_pkey PRIMARY KEY (name);

ALTER TABLE ONLY credentials
    ADD CONSTRAINT credentials_api_key_key UNIQUE (api_key);

ALTER TABLE ONLY credentials
    ADD CONSTRAINT credentials_pkey PRIMARY KEY (id);

ALTER TABLE ONLY credentials
    ADD CONSTRAINT credentials_uuid_key UNIQUE (uuid);

ALTER TABLE ONLY definitions
    ADD CONSTRAINT definitions_owner_id_name_key UNIQUE (owner_id, name);

ALTER TABLE ONLY definitions
    ADD CONSTRAINT definitions_pkey PRIMARY KEY (job_id);

ALTER TABLE ONLY definitions
    ADD CONSTRAINT definitions_uuid_key UNIQUE (uuid);

ALTER TABLE ONLY deleted_jobs
    ADD CONSTRAINT deleted_jobs_pkey PRIMARY KEY (job_id);

ALTER TABLE ONLY drains
    ADD CONSTRAINT drains_pkey PRIMARY KEY (name);

ALTER TABLE ONLY earlier_actions
    ADD CONSTRAINT earlier_actions_pkey PRIMARY KEY (job_id, version);

ALTER TABLE ONLY ended_runs
    ADD CONSTRAINT ended_runs_pkey PRIMARY KEY (slot_us, job_id, trigger_id);

ALTER TABLE ONLY ended_runs_rest
    ADD CONSTRAINT ended_runs_rest_pkey PRIMARY KEY (slot_us, job_id, trigger_id);

ALTER TABLE ONLY expired_work
    ADD CONSTRAINT expired_work_pkey PRIMARY KEY (job_id);

ALTER TABLE ONLY failed_work
    ADD CONSTRAINT failed_work_pkey PRIMARY KEY (job_id, slot_us, trigger_id);

ALTER TABLE ONLY holds
    ADD CONSTRAINT holds_pkey PRIMARY KEY (id);

ALTER TABLE ONLY holds
    ADD CONSTRAINT holds_scope_target_id_key UNIQUE (scope, target_id);

ALTER TABLE ONLY job_limits
    ADD CONSTRAINT job_limits_pkey PRIMARY KEY (project_id, name, job_id);

ALTER TABLE ONLY job_versions
    ADD CONSTRAINT job_versions_pkey PRIMARY KEY (job_id, version);

ALTER TABLE ONLY jobs
    ADD CONSTRAINT jobs_pkey PRIMARY KEY (id);

ALTER TABLE ONLY limits
    ADD CONSTRAINT limits_pkey PRIMARY KEY (project_id, name);

ALTER TABLE ONLY lingering_limits
    ADD CONSTRAINT lingering_limits_pkey PRIMARY KEY (job_id, slot_us, trigger_id, attempt, name);

ALTER TABLE ONLY lingering
    ADD CONSTRAINT lingering_pkey PRIMARY KEY (job_id, slot_us, trigger_id, attempt);

ALTER TABLE ONLY meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (key);

ALTER TABLE ONLY nodes
    ADD CONSTRAINT nodes_pkey PRIMARY KEY (id);

ALTER TABLE ONLY output
    ADD CONSTRAINT output_pkey PRIMARY KEY (slot_us, job_id, trigger_id, attempt, start);

ALTER TABLE ONLY output_rest
    ADD CONSTRAINT output_rest_pkey PRIMARY KEY (slot_us, job_id, trigger_id, attempt, start);

ALTER TABLE ONLY partitions
    ADD CONSTRAINT partitions_pkey PRIMARY KEY (name);

ALTER TABLE ONLY pending_reports
    ADD CONSTRAINT pending_reports_pkey PRIMARY KEY (alert_id, job_id);

ALTER TABLE ONLY planned_holds
    ADD CONSTRAINT planned_holds_pkey PRIMARY KEY (id);

ALTER TABLE ONLY projects
    ADD CONSTRAINT projects_name_key UNIQUE (name);

ALTER TABLE ONLY projects
    ADD CONSTRAINT projects_pkey PRIMARY KEY (id);

ALTER TABLE ONLY projects
    ADD CONSTRAINT projects_uuid_key UNIQUE (uuid);

ALTER TABLE ONLY releases
    ADD CONSTRAINT releases_pkey PRIMARY KEY (id);

ALTER TABLE ONLY remembered
    ADD CONSTRAINT remembered_pkey PRIMARY KEY (scope, key);

ALTER TABLE ONLY request_answers
    ADD CONSTRAINT request_answers_pkey PRIMARY KEY (credential_id, route, key);

ALTER TABLE ONLY run_links
    ADD CONSTRAINT run_links_pkey PRIMARY KEY (slot_us, job_id, trigger_id);

ALTER TABLE ONLY runs
    ADD CONSTRAINT runs_pkey PRIMARY KEY (slot_us, job_id, trigger_id);

ALTER TABLE ONLY schema_version
    ADD CONSTRAINT schema_version_pkey PRIMARY KEY (number);

ALTER TABLE ONLY secrets
    ADD CONSTRAINT secrets_pkey PRIMARY KEY (project_id, name);

ALTER TABLE ONLY shard_loads
    ADD CONSTRAINT shard_loads_pkey PRIMARY KEY (shard);

ALTER TABLE ONLY signing_salts
    ADD CONSTRAINT signing_salts_pkey PRIMARY KEY (project_id);

ALTER TABLE ONLY spare_leases
    ADD CONSTRAINT spare_leases_pkey PRIMARY KEY (node);

CREATE INDEX attempts_of_job ON ONLY attempts USING btree (job_id);

CREATE INDEX attempts_rest_job_id_idx ON attempts_rest USING btree (job_id);

CREATE INDEX audit_at ON audit USING btree (at_us);

CREATE INDEX audit_of_project ON audit USING btree (project_id, id);

CREATE INDEX definitions_names ON definitions USING btree (folded_name COLLATE "C");

CREATE INDEX definitions_needs ON definitions USING btree (owner_id, job_id) WHERE (strpos(definition, '"needs":{"jobs":['::text) > 0);

CREATE INDEX definitions_notify ON definitions USING btree (job_id) WHERE (substr(definition, (instr(definition, '"action":'::text) + 10), 15) = '"kind":"notify"'::text);

CREATE INDEX definitions_then ON definitions USING btree (job_id) WHERE (definition ~~ '%"then":[{%'::text);

CREATE INDEX deleted_jobs_by_age ON deleted_jobs USING btree (deleted_us, job_id);

CREATE UNIQUE INDEX deleted_jobs_by_name ON deleted_jobs USING btree (name, project_id);

CREATE INDEX deleted_jobs_by_project ON deleted_jobs USING btree (project_id, deleted_us, job_id);

CREATE INDEX deleted_jobs_by_uuid ON deleted_jobs USING btree (uuid);

CREATE INDEX ended_runs_odd ON ONLY ended_runs USING btree (slot_us) WHERE ((state = ANY (ARRAY['lost'::text, 'missed'::text, 'cancelled'::text])) OR ((state = 'failed'::text) AND (reason = 'needs'::text)) OR ((state = 'skipped'::text) AND (started_us IS NULL) AND (reason <> ALL (ARRAY['disabled'::text, 'held'::text, 'needs'::text, 'nothing_to_do'::text, 'quarantined'::text, 'rescheduled'::text])) AND (NOT ((reason = 'by_hand'::text) OR (substr(reason, 1, 9) = 'by_hand: '::text)))));

CREATE INDEX ended_runs_of_job ON ONLY ended_runs USING btree (job_id, slot_us, trigger_id);

CREATE INDEX runs_ended_early ON ONLY ended_runs USING btree (finished_us) WHERE ((trigger_id <> ''::text) AND (finished_us < slot_us));

CREATE INDEX ended_runs_rest_finished_us_idx ON ended_runs_rest USING btree (finished_us) WHERE ((trigger_id <> ''::text) AND (finished_us < slot_us));

CREATE INDEX ended_runs_rest_job_id_slot_us_trigger_id_idx ON ended_runs_rest USING btree (job_id, slot_us, trigger_id);

CREATE INDEX ended_runs_skipped ON ONLY ended_runs USING btree (job_id, slot_us, trigger_id) WHERE (state = 'skipped'::text);

CREATE INDEX ended_runs_rest_job_id_slot_us_trigger_id_idx1 ON ended_runs_rest USING btree (job_id, slot_us, trigger_id) WHERE (state = 'skipped'::text);

CREATE INDEX ended_runs_rest_slot_us_idx ON ended_runs_rest USING btree (slot_us) WHERE ((state = ANY (ARRAY['lost'::text, 'missed'::text, 'cancelled'::text])) OR ((state = 'failed'::text) AND (reason = 'needs'::text)) OR ((state = 'skipped'::text) AND (started_us IS NULL) AND (reason <> ALL (ARRAY['disabled'::text, 'held'::text, 'needs'::text, 'nothing_to_do'::text, 'quarantined'::text, 'rescheduled'::text])) AND (NOT ((reason = 'by_hand'::text) OR (substr(reason, 1, 9) = 'by_hand: '::text)))));

CREATE INDEX failed_work_in_order ON failed_work USING btree (failed_us, slot_us, job_id, trigger_id);

CREATE INDEX failed_work_of_job ON failed_work USING btree (job_id, failed_us, slot_us, trigger_id);

CREATE INDEX failed_work_of_project ON failed_work USING btree (project_id, failed_us, slot_us, job_id, trigger_id);

CREATE INDEX job_limits_of_job ON job_limits USING btree (job_id);

CREATE INDEX jobs_bound ON jobs USING btree (id) WHERE (run_on <> ''::text);

CREATE INDEX jobs_copies ON jobs USING btree (copy_of) WHERE (copy_of <> 0);

CREATE INDEX jobs_due ON jobs USING btree (next_slot_us, id) WHERE (enabled AND (parked = ''::text) AND (quarantined = ''::text) AND (held = 0) AND (next_slot_us IS NOT NULL));

CREATE INDEX jobs_failing ON jobs USING btree (id) WHERE (failures > 0);

CREATE INDEX nodes_by_state ON nodes USING btree (state, started_us);

CREATE INDEX nodes_crashed ON nodes USING btree (state) WHERE has_crashed;

CREATE INDEX output_of_job ON ONLY output USING btree (job_id);

CREATE INDEX output_rest_job_id_idx ON output_rest USING btree (job_id);

CREATE INDEX partitions_over ON partitions USING btree (to_us);

CREATE INDEX pending_reports_of_job ON pending_reports USING btree (job_id);

CREATE INDEX releases_in_scope ON releases USING btree (scope, target_id, until_us);

CREATE INDEX releases_until ON releases USING btree (until_us);

CREATE INDEX remembered_at ON remembered USING btree (at_us);

CREATE INDEX request_answers_by_key ON request_answers USING btree (key_id);

CREATE INDEX request_answers_by_time ON request_answers USING btree (at_us);

CREATE INDEX run_links_of_work ON run_links USING btree (job_id, work_slot_us, work_trigger_id);

CREATE INDEX runs_active ON runs USING btree (job_id) WHERE (state = ANY (ARRAY['claimed'::text, 'running'::text]));

CREATE INDEX runs_by_waiting_from ON runs USING btree ((
CASE
    WHEN (substr(trigger_id, 1, 3) = 'at-'::text) THEN slot_us
    ELSE (0)::bigint
END), due_us, slot_us, job_id, trigger_id) WHERE (state = 'queued'::text);

CREATE INDEX runs_in_lane ON runs USING btree (project_id, (((lane_hash * 65536) + line)), due_us, slot_us, job_id, trigger_id) WHERE (state = 'queued'::text);

CREATE INDEX runs_in_line ON runs USING btree (project_id, line, due_us, slot_us, job_id, trigger_id) WHERE (state = 'queued'::text);

CREATE INDEX runs_of_job ON runs USING btree (job_id, slot_us, trigger_id);

CREATE INDEX runs_queued ON runs USING btree (due_us, slot_us, job_id, trigger_id) WHERE (state = 'queued'::text);

CREATE INDEX runs_queued_of ON runs USING btree (project_id, due_us, slot_us, job_id, trigger_id) WHERE (state = 'queued'::text);

CREATE INDEX runs_retrying ON runs USING btree (job_id) WHERE ((state = 'queued'::text) AND (attempt > 1));

CREATE INDEX runs_skipped ON runs USING btree (job_id, slot_us, trigger_id) WHERE (state = 'skipped'::text);

CREATE INDEX runs_to_cancel ON runs USING btree (node) WHERE (cancel_requested AND (state = ANY (ARRAY['claimed'::text, 'running'::text])));

CREATE INDEX runs_waiting ON runs USING btree (job_id) WHERE (state = 'queued'::text);

ALTER INDEX attempts_of_job ATTACH PARTITION attempts_rest_job_id_idx;

ALTER INDEX attempts_pkey ATTACH PARTITION attempts_rest_pkey;

ALTER INDEX runs_ended_early ATTACH PARTITION ended_runs_rest_finished_us_idx;

ALTER INDEX ended_runs_of_job ATTACH PARTITION ended_runs_rest_job_id_slot_us_trigger_id_idx;

ALTER INDEX ended_runs_skipped ATTACH PARTITION ended_runs_rest_job_id_slot_us_trigger_id_idx1;

ALTER INDEX ended_runs_pkey ATTACH PARTITION ended_runs_rest_pkey;

ALTER INDEX ended_runs_odd ATTACH PARTITION ended_runs_rest_slot_us_idx;

ALTER INDEX output_of_job ATTACH PARTITION output_rest_job_id_idx;

ALTER INDEX output_pkey ATTACH PARTITION output_rest_pkey;

CREATE TRIGGER join_line BEFORE INSERT OR UPDATE OF state ON runs FOR EACH ROW WHEN ((new.state = 'queued'::text)) EXECUTE FUNCTION join_line();

CREATE TRIGGER keep_ended_once BEFORE INSERT ON runs FOR EACH ROW WHEN ((current_setting('everbell.schema'::text, true) IS NULL)) EXECUTE FUNCTION keep_ended_once();

ALTER TABLE ONLY definitions
    ADD CONSTRAINT definitions_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY deleted_jobs
    ADD CONSTRAINT deleted_jobs_project_id_fkey FOREIGN KEY (project_id) REFERENCES projects(id) ON DELETE CASCADE;

ALTER TABLE ONLY earlier_actions
    ADD CONSTRAINT earlier_actions_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY expired_work
    ADD CONSTRAINT expired_work_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY failed_work
    ADD CONSTRAINT failed_work_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY job_limits
    ADD CONSTRAINT job_limits_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY job_versions
    ADD CONSTRAINT job_versions_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY jobs
    ADD CONSTRAINT jobs_project_id_fkey FOREIGN KEY (project_id) REFERENCES projects(id);

ALTER TABLE ONLY limits
    ADD CONSTRAINT limits_project_id_fkey FOREIGN KEY (project_id) REFERENCES projects(id) ON DELETE CASCADE;

ALTER TABLE ONLY lingering_limits
    ADD CONSTRAINT lingering_limits_job_id_slot_us_trigger_id_attempt_fkey FOREIGN KEY (job_id, slot_us, trigger_id, attempt) REFERENCES lingering(job_id, slot_us, trigger_id, attempt) ON DELETE CASCADE;

ALTER TABLE ONLY pending_reports
    ADD CONSTRAINT pending_reports_alert_id_fkey FOREIGN KEY (alert_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY pending_reports
    ADD CONSTRAINT pending_reports_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY run_links
    ADD CONSTRAINT run_links_job_id_fkey FOREIGN KEY (job_id) REFERENCES jobs(id) ON DELETE CASCADE;

ALTER TABLE ONLY secrets
    ADD CONSTRAINT secrets_project_id_fkey FOREIGN KEY (project_id) REFERENCES projects(id) ON DELETE CASCADE;

ALTER TABLE ONLY signing_salts
    ADD CONSTRAINT signing_salts_project_id_fkey FOREIGN KEY (project_id) REFERENCES projects(id) ON DELETE CASCADE;

REVOKE ALL ON FUNCTION drop_day_2(p_before bigint, OUT dropped text, OUT gone bigint) FROM PUBLIC;

REVOKE ALL ON FUNCTION make_day_2(p_day bigint) FROM PUBLIC;
