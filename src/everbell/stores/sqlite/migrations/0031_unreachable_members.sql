-- The members of rqlite that didn't answer at the last check, and since when they haven't.
-- `may_fail`: how many more members may fail before no majority is left.
CREATE TABLE unreachable_members (
    name TEXT PRIMARY KEY,
    since_us INTEGER NOT NULL,
    may_fail INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
