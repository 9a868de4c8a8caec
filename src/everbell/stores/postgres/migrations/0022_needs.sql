-- As decide_3, but m_due has the time at which each queued slot is due; null = at the slot.
CREATE FUNCTION decide_5(p_node text, p_now bigint, p_job bigint[], p_version bigint[],
    p_cursor bigint[], p_next bigint[], p_quarantine text[], p_ranged bigint[], c_job bigint[],
    c_slot bigint[], c_due bigint[], c_cause text[], c_most bigint[], m_job bigint[],
    m_slot bigint[], m_until bigint[], m_count bigint[], m_state text[], m_cause text[],
    m_reason text[], m_due bigint[], OUT stale bigint[], OUT blocked bigint[], OUT met bigint[],
    OUT won_jobs bigint[], OUT won_slots bigint[], OUT tokens bigint[])
LANGUAGE plpgsql AS $$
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

-- Finds the jobs that need others, without reading every definition.
CREATE INDEX definitions_needs ON definitions (owner_id, job_id)
    WHERE strpos(definition, '"needs":{"jobs":[') > 0;
