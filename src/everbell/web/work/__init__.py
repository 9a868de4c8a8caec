"""The pages for work that isn't done: its list, its retries, and backfills."""
