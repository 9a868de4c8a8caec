"""History: the versions of jobs, and their earlier actions."""
