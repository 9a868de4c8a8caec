-- Only nodes older than 1.5 reach these, and the upgrade refuses while such a node is alive.
DROP FUNCTION decide_5, finish_4, take_3, take_4, limits_allow_3;
DROP TRIGGER keep_ended_once ON runs;
DROP FUNCTION keep_ended_once;
