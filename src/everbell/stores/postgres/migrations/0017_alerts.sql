-- The name that SQLite has for strpos, so that both databases share statements.
CREATE FUNCTION instr(text, text) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS 'SELECT strpos($1, $2)';

-- Finds the few jobs that send messages to people. The action is the second field of a definition, after
-- the name, in which quotes are escaped.
CREATE INDEX definitions_notify ON definitions (job_id)
    WHERE substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"';
