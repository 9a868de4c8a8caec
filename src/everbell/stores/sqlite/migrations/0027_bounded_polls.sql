-- A web server that replaces its workers leaves thousands of ended nodes, which polls must not read.
-- Heartbeats change neither column, so they needn't write to the index.
CREATE INDEX nodes_by_state ON nodes (state, started_us);

-- Queued runs by the time from which they count as waiting: 0, or the time that a future run was
-- requested for. Searches for waiting runs needn't read the future ones.
CREATE INDEX runs_by_waiting_from
    ON runs ((CASE WHEN substr(trigger_id, 1, 3) = 'at-' THEN slot_us ELSE 0 END), due_us)
    WHERE state = 'queued';

-- Without it, the last skipped run of a job that has none is searched in its whole history.
CREATE INDEX runs_skipped ON runs (job_id, slot_us) WHERE state = 'skipped';

-- The runs that may mean that their job needs attention. Nodes search for them every minute, so
-- they must not have to read the others. The condition is `_IS_ODD` in stores/health.py.
CREATE INDEX runs_odd ON runs (slot_us) WHERE state = 'lost' OR state = 'missed' OR state = 'cancelled'
    OR (state = 'failed' AND reason = 'needs')
    OR (state = 'skipped' AND started_us IS NULL
        AND reason <> 'disabled' AND reason <> 'held' AND reason <> 'needs'
        AND reason <> 'nothing_to_do' AND reason <> 'quarantined' AND reason <> 'rescheduled'
        AND NOT (reason = 'by_hand' OR substr(reason, 1, 9) = 'by_hand: '));
