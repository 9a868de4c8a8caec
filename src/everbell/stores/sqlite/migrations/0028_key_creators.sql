-- Who created an API key: a 'person', another 'key', or a 'local' process. Earlier keys, and those
-- that an older node creates, stay 'unknown'.
ALTER TABLE credentials ADD COLUMN creator_kind TEXT NOT NULL DEFAULT 'unknown';
-- The name that the creator had at that time.
ALTER TABLE credentials ADD COLUMN creator_name TEXT NOT NULL DEFAULT '';
-- For a key, its id.
ALTER TABLE credentials ADD COLUMN creator_key_id INTEGER;
-- For a person: 'password', 'proxy' or the URL of a provider, and the person's id there.
ALTER TABLE credentials ADD COLUMN creator_issuer TEXT NOT NULL DEFAULT '';
ALTER TABLE credentials ADD COLUMN creator_subject TEXT NOT NULL DEFAULT '';
