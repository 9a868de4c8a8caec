"""Lists, retries, dismisses, marks and backfills work."""
