-- A retry, a backfill or a replacement, and the first run of the work that it does.
CREATE TABLE run_links (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id text COLLATE "C" NOT NULL,
    work_slot_us bigint NOT NULL,
    work_trigger_id text COLLATE "C" NOT NULL,
    PRIMARY KEY (slot_us, job_id, trigger_id)
);
CREATE INDEX run_links_of_work ON run_links (job_id, work_slot_us, work_trigger_id);

-- Work that has failed, and that no other run of its job makes good. The key is its first run.
CREATE TABLE failed_work (
    slot_us bigint NOT NULL,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    trigger_id text COLLATE "C" NOT NULL,
    project_id bigint NOT NULL,
    failed_us bigint NOT NULL, -- the first failure, so that a row keeps its place in the list
    last_slot_us bigint NOT NULL, -- the run that failed last, which has the input
    last_trigger_id text COLLATE "C" NOT NULL,
    dismissed_us bigint, -- the row stays, so that a scan of the ledger does not list it again
    PRIMARY KEY (job_id, slot_us, trigger_id)
);
CREATE INDEX failed_work_in_order ON failed_work (failed_us, slot_us, job_id, trigger_id);
CREATE INDEX failed_work_of_project ON failed_work (project_id, failed_us, slot_us, job_id, trigger_id);
CREATE INDEX failed_work_of_job ON failed_work (job_id, failed_us, slot_us, trigger_id);

-- How much failed work of a job was still undone when its runs left the history.
CREATE TABLE expired_work (
    job_id bigint NOT NULL PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    project_id bigint NOT NULL,
    amount bigint NOT NULL
);

-- A problem that an alert has put into a message. The row is deleted when the message has arrived.
CREATE TABLE pending_reports (
    alert_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    event text NOT NULL,
    message_slot_us bigint NOT NULL,
    alert_version bigint NOT NULL, -- after an edit of the alert, the next try is at once
    queued_us bigint NOT NULL,
    PRIMARY KEY (alert_id, job_id)
);
CREATE INDEX pending_reports_of_job ON pending_reports (job_id);
