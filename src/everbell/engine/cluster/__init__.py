"""How a node works with the others: its lease, its share of the jobs, and their common time.

Begin with ``heartbeat``. Dead nodes are found in ``upkeep.recovery``.
"""
