-- Holds that start later, at `created_us`. They aren't in `holds`, whose rows are all active, and
-- which has one row for each target. Their ids come from the sequence of `holds`.
CREATE TABLE planned_holds (
    id bigint PRIMARY KEY,
    scope text NOT NULL,
    target_id bigint NOT NULL,
    reason text NOT NULL,
    who text NOT NULL,
    created_us bigint NOT NULL,
    until_us bigint NOT NULL,
    choice text NOT NULL,
    pause_retries boolean NOT NULL
);
