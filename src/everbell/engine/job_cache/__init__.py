"""What a node keeps in memory to plan quickly: jobs with their schedules, and planned holds.

Begin with ``catalog``. ``quarantine`` sets aside the jobs that the node can't read.
"""
