-- The ids that a retry or a backfill sends. NULL = those of a first run: the key of its work as the
-- work id, and its own key as the call id.
ALTER TABLE run_links
    ADD COLUMN work_id text,
    ADD COLUMN call_id text;
