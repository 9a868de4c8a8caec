-- Queued runs wait in lines, such as one for each destination, so that a node can pass over a line
-- that is blocked. 0 = an earlier release has stored the job; a node corrects that when runs wait.
ALTER TABLE jobs ADD COLUMN line bigint NOT NULL DEFAULT 0;

-- The lines whose runs a node can't start now.
CREATE TABLE blocked_lines (
    project_id bigint NOT NULL,
    line       bigint NOT NULL,
    node       text NOT NULL,
    obstacle   text NOT NULL,  -- breaker, connections, rate or threads
    PRIMARY KEY (project_id, line, node)
);

-- Work that still runs on a node: a thread past its timeout, or a run of a deleted job. It counts
-- for overlap and shared limits while the node lives. It outlives its job, so it has no foreign key.
CREATE TABLE lingering (
    slot_us          bigint NOT NULL,
    job_id           bigint NOT NULL,
    trigger_id       text NOT NULL,
    attempt          bigint NOT NULL,
    node             text NOT NULL,
    project_id       bigint NOT NULL,
    job_name         text NOT NULL,
    started_us       bigint NOT NULL,
    cause            text NOT NULL,  -- thread or job_deleted
    cancel_requested boolean NOT NULL DEFAULT false,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt)
);

CREATE TABLE lingering_limits (
    slot_us    bigint NOT NULL,
    job_id     bigint NOT NULL,
    trigger_id text NOT NULL,
    attempt    bigint NOT NULL,
    name       text NOT NULL,
    PRIMARY KEY (job_id, slot_us, trigger_id, attempt, name),
    FOREIGN KEY (job_id, slot_us, trigger_id, attempt) REFERENCES lingering ON DELETE CASCADE
);

-- As before, but lingering work counts.

CREATE OR REPLACE FUNCTION limits_allow_3(p_job bigint) RETURNS boolean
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

CREATE OR REPLACE FUNCTION take_4(p_node text, p_now bigint, p_slot bigint[], p_job bigint[], p_trigger text[]) RETURNS TABLE(busy boolean, run runs)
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
