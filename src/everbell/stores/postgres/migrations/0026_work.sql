-- A retry, a backfill or a replacement, and the first run of the work that it does.
CREATE TABLE run_links (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id text COLLATE "C" NOT NULL,
    work_slot_us bigint NOT NULL,
    work_trigger_id text COLLATE "C" NOT NULL,
    PRIMARY KEY (slot_us, job_id, trigger_id)
);
CREATE INDEX run_links_of_work ON run_links (job_id, work_slot_us, work_trigger_id);

-- Work that has failed, and that no other run of its job makes good. The key is its first run.
CREATE TABLE failed_work (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id text COLLATE "C" NOT NULL,
    project_id bigint NOT NULL,
    failed_us bigint NOT NULL, -- the first failure, so that a row keeps its place in the list
    last_slot_us bigint NOT NULL, -- the run that failed last, which has the input
    last_trigger_id text COLLATE "C" NOT NULL,
    dismissed_us bigint, -- the row stays, so that a scan of the ledger does not list it again
    PRIMARY KEY (job_id, slot_us, trigger_id)
);
CREATE INDEX failed_work_in_order ON failed_work (failed_us, slot_us, job_id, trigger_id);
CREATE INDEX failed_work_of_project ON failed_work (project_id, failed_us, slot_us, job_id, trigger_id);
CREATE INDEX failed_work_of_job ON failed_work (job_id, failed_us, slot_us, trigger_id);

-- How much failed work of a job was still undone when its runs left the history.
CREATE TABLE expired_work (
    job_id bigint NOT NULL PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    project_id bigint NOT NULL,
    amount bigint NOT NULL
);

-- A problem that an alert has put into a message. The row is deleted when the message has arrived.
CREATE TABLE pending_reports (
    alert_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    event text NOT NULL,
    message_slot_us bigint NOT NULL,
    alert_version bigint NOT NULL, -- after an edit of the alert, the next try is at once
    queued_us bigint NOT NULL,
    PRIMARY KEY (alert_id, job_id)
);
CREATE INDEX pending_reports_of_job ON pending_reports (job_id);

-- Lists the work of failed runs, and returns how many rows it wrote. See `WorkStore`.
CREATE FUNCTION add_failures_4(p_failures jsonb, p_renews boolean) RETURNS bigint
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
            AND state IN ('failed', 'lost', 'timed_out');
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
        INSERT INTO failed_work AS w (slot_us, job_id, trigger_id, project_id, failed_us,
            last_slot_us, last_trigger_id)
        VALUES (f.work_slot, f.job, f.work_trigger, run.project_id, run.finished_us, f.slot, f.trigger)
        ON CONFLICT (job_id, slot_us, trigger_id) DO UPDATE
        SET last_slot_us = f.slot, last_trigger_id = f.trigger, dismissed_us = NULL
        WHERE p_renews AND w.last_trigger_id <> f.trigger;
        added := added + FOUND::int;
    END LOOP;
    RETURN added;
END
$$;

CREATE FUNCTION settle_4(p_now bigint, p_finishes jsonb, p_failures jsonb)
RETURNS TABLE (outcome text, run runs) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT s.outcome, s.run FROM settle_3(p_now, p_finishes) s;
    PERFORM add_failures_4(p_failures, true);
END
$$;

CREATE FUNCTION recover_4(p_now bigint, p_verdicts jsonb, p_failures jsonb) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    recovered bigint := recover_3(p_now, p_verdicts);
BEGIN
    PERFORM add_failures_4(p_failures, true);
    RETURN recovered;
END
$$;
