-- A web server that replaces its workers leaves thousands of ended nodes, which polls must not read.
-- Heartbeats change neither column, so they needn't write to the index.
CREATE INDEX nodes_by_state ON nodes (state, started_us);
