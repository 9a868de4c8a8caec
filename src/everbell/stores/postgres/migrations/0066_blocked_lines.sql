-- `blocked_lanes` has replaced it. Only nodes older than 2.0 touch it, and the upgrade refuses
-- while such a node is alive.
DROP TABLE blocked_lines;
