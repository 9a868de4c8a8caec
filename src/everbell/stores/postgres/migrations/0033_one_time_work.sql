-- Slots of one-time jobs that never ran can be listed, and a failure doesn't end a dismissal.
CREATE OR REPLACE FUNCTION add_failures_4(p_failures jsonb, p_renews boolean) RETURNS bigint
LANGUAGE plpgsql AS $$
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

-- A hold no longer pauses queued retries by itself. That of a restore must go on doing so.
UPDATE holds SET pause_retries = true WHERE scope = 'all' AND reason = 'restored from a backup';

-- A queued retry starts under a hold, like one that waits on a node, unless the hold pauses retries.
CREATE FUNCTION pauses_retries_1(j jobs) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM holds WHERE pause_retries
        AND (scope = 'job' AND target_id IN (j.id, j.copy_of)
            OR scope = 'project' AND target_id = j.project_id AND NOT EXISTS (SELECT FROM definitions
                WHERE job_id = j.id
                AND substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"')))
$$;

CREATE OR REPLACE FUNCTION may_start_3(j jobs, r runs) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (j.held = 0 OR r.attempt > r.crashes + 1 AND NOT pauses_retries_1(j))
        AND j.quarantined = '' AND (r.attempt > 1
        OR (r.cause = 'manual' AND r.trigger_id NOT LIKE 'at-%') OR (j.enabled AND j.parked = ''))
$$;

CREATE OR REPLACE FUNCTION take_3(p_node text, p_now bigint, p_slot bigint[], p_job bigint[],
    p_trigger text[])
RETURNS TABLE (busy boolean, run runs) LANGUAGE plpgsql AS $$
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
