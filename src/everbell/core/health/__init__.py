"""Health: which jobs and nodes need attention."""
