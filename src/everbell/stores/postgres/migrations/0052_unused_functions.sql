-- Only nodes older than 1.6 reach these, and the upgrade refuses while such a node is alive.
DROP FUNCTION add_failures_4, decide_3, decide_4, decide_6, decide_7, decide_fast_5, decide_fast_6,
    finish_5, hand_back_3, has_place_1, lock_jobs_3, mark_running_3, mark_running_4, may_claim_4,
    may_start_3, pauses_retries_1, queue_followers_3, recover_3, recover_4, settle_3, settle_4,
    take_5;
