-- Holds that start later, at `created_us`. They aren't in `holds`, whose rows are all active, and
-- which has one row for each target. Their ids come from the sequence of `holds`.
CREATE TABLE planned_holds (
    id INTEGER PRIMARY KEY,
    scope TEXT NOT NULL,
    target_id INTEGER NOT NULL,
    reason TEXT NOT NULL,
    who TEXT NOT NULL,
    created_us INTEGER NOT NULL,
    until_us INTEGER NOT NULL,
    choice TEXT NOT NULL,
    pause_retries INTEGER NOT NULL
) STRICT;
