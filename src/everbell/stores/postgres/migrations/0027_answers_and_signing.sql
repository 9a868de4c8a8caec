-- The encrypted response to a request with an idempotency key. It outlives what the request created,
-- so that a repeated request doesn't create a deleted job again.
CREATE TABLE request_answers (
    credential_id bigint NOT NULL,
    route text NOT NULL,
    key text NOT NULL,
    at_us bigint NOT NULL,
    key_id text NOT NULL,
    sealed bytea NOT NULL,
    PRIMARY KEY (credential_id, route, key)
);
CREATE INDEX request_answers_by_time ON request_answers (at_us);
CREATE INDEX request_answers_by_key ON request_answers (key_id);

-- The projects that have replaced their signing secret. A secret is derived from the secret key, the
-- project and a salt, so this table reveals none. The first secret has the salt 0.
CREATE TABLE signing_salts (
    project_id bigint PRIMARY KEY REFERENCES projects (id) ON DELETE CASCADE,
    salt bigint NOT NULL,
    old_salt bigint NOT NULL,
    old_until_us bigint NOT NULL
);
