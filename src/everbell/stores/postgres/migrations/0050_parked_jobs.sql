-- Each node searches for parked and quarantined jobs when it starts, and every few minutes.
CREATE INDEX jobs_parked ON jobs (id) WHERE parked <> '' OR quarantined <> '';
