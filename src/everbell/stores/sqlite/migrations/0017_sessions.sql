-- Sessions of the dashboard, and links that start one, are credentials too.
ALTER TABLE credentials ADD COLUMN kind TEXT NOT NULL DEFAULT 'key';
ALTER TABLE credentials ADD COLUMN origin TEXT NOT NULL DEFAULT '';
