"""Projects and their shared limits."""
