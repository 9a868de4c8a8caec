-- Only nodes older than 1.3 call these, and the upgrade refuses while such a node is alive.
DROP FUNCTION decide_plain_1, decide_plain_2, decide_plain_3, decide_plain_4;
DROP FUNCTION finish_3, finish_plain_1, finish_plain_2;
