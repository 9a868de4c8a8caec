-- A hold can make retries wait too.
ALTER TABLE holds ADD COLUMN pause_retries boolean NOT NULL DEFAULT false;
