-- Requested runs that ended before their time, such as cancelled future runs. They expire by their
-- end, and retention must not read the whole ledger to find them. The condition is `_ENDED_EARLY`
-- in stores/expiry.py.
CREATE INDEX runs_ended_early ON ended_runs (finished_us)
    WHERE trigger_id <> '' AND finished_us < slot_us;
