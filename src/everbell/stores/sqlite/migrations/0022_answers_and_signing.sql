-- The encrypted response to a request with an idempotency key. It outlives what the request created,
-- so that a repeated request doesn't create a deleted job again.
CREATE TABLE request_answers (
    credential_id INTEGER NOT NULL,
    route TEXT NOT NULL,
    key TEXT NOT NULL,
    at_us INTEGER NOT NULL,
    key_id TEXT NOT NULL,
    sealed BLOB NOT NULL,
    PRIMARY KEY (credential_id, route, key)
) STRICT;
CREATE INDEX request_answers_by_time ON request_answers (at_us);
CREATE INDEX request_answers_by_key ON request_answers (key_id);

-- The projects that have replaced their signing secret. A secret is derived from the secret key, the
-- project and a salt, so this table reveals none. The first secret has the salt 0.
CREATE TABLE signing_salts (
    project_id INTEGER PRIMARY KEY REFERENCES projects (id) ON DELETE CASCADE,
    salt INTEGER NOT NULL,
    old_salt INTEGER NOT NULL,
    old_until_us INTEGER NOT NULL
) STRICT;
