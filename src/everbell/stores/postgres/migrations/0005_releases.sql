-- Released holds, with the choice for the slots that had passed. It is kept until every job has
-- decided these slots, even if the job is held again. `id` is the id of the hold.
CREATE TABLE releases (
    id bigint PRIMARY KEY,
    scope text NOT NULL,
    target_id bigint NOT NULL,
    from_us bigint NOT NULL,
    until_us bigint NOT NULL,
    choice text NOT NULL,
    set_back_us bigint
);

CREATE INDEX releases_in_scope ON releases (scope, target_id, until_us);
CREATE INDEX releases_until ON releases (until_us);

-- Until now, a job could only store one choice. Nodes of the previous version still use those columns.
INSERT INTO releases (id, scope, target_id, from_us, until_us, choice)
SELECT -id, 'job', id, release_until_us, release_until_us, release_policy
FROM jobs WHERE release_policy <> '' AND next_slot_us < release_until_us;

-- Jobs that exist here are those of the first release. The next node that starts converts them.
INSERT INTO meta (key, value)
SELECT 'first_release_jobs', CAST(id AS text) FROM jobs ORDER BY id DESC LIMIT 1;
