-- Whether the run repairs a slot whose check was never asked, and so begins with that check.
ALTER TABLE run_links ADD COLUMN asks_check INTEGER NOT NULL DEFAULT 0;
