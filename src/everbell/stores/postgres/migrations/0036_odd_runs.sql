-- The runs that may mean that their job needs attention. Nodes search for them every minute, so
-- they must not have to read the others. The condition is `_IS_ODD` in stores/health.py.
CREATE INDEX ended_runs_odd ON ended_runs (slot_us) WHERE state IN ('lost', 'missed', 'cancelled')
    OR (state = 'failed' AND reason = 'needs')
    OR (state = 'skipped' AND started_us IS NULL
        AND reason NOT IN
            ('disabled', 'held', 'needs', 'nothing_to_do', 'quarantined', 'rescheduled')
        AND NOT (reason = 'by_hand' OR substr(reason, 1, 9) = 'by_hand: '));
