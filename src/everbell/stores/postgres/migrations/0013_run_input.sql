-- What a run receives in addition to its job's definition: parameters as JSON, and the id of the
-- previous run in a chain.
ALTER TABLE runs ADD COLUMN parent text NOT NULL DEFAULT '', ADD COLUMN input text;
ALTER TABLE ended_runs ADD COLUMN parent text NOT NULL DEFAULT '', ADD COLUMN input text;
CREATE OR REPLACE VIEW ledger AS SELECT * FROM runs UNION ALL SELECT * FROM ended_runs;

UPDATE runs SET parent = split_part(reason, ' of ', 2) WHERE cause = 'chain' AND state = 'queued';
