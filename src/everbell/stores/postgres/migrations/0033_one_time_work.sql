-- A hold no longer pauses queued retries by itself. That of a restore must go on doing so.
UPDATE holds SET pause_retries = true WHERE scope = 'all' AND reason = 'restored from a backup';
