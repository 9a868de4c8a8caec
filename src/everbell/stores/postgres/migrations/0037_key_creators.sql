-- Who created an API key: a 'person', another 'key', or a 'local' process. Earlier keys, and those
-- that an older node creates, stay 'unknown'.
ALTER TABLE credentials ADD COLUMN creator_kind text NOT NULL DEFAULT 'unknown';
-- The name that the creator had at that time.
ALTER TABLE credentials ADD COLUMN creator_name text NOT NULL DEFAULT '';
-- For a key, its id.
ALTER TABLE credentials ADD COLUMN creator_key_id bigint;
-- For a person: 'password', 'proxy' or the URL of a provider, and the person's id there.
ALTER TABLE credentials ADD COLUMN creator_issuer text NOT NULL DEFAULT '';
ALTER TABLE credentials ADD COLUMN creator_subject text NOT NULL DEFAULT '';
