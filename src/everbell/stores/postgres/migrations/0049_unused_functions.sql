-- Only databases that a release before 1.6 has migrated have this trigger.
DROP TRIGGER IF EXISTS keep_ended_once ON runs;
