-- A hold can make retries wait too.
ALTER TABLE holds ADD COLUMN pause_retries INTEGER NOT NULL DEFAULT 0;
