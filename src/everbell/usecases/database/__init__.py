"""The database as a whole: its stored form, copies and upgrades."""
