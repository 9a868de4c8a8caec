"""What a node or an agent watches beside its jobs, and reports."""
