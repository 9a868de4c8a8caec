"""Steps 1 and 2 of a run: find the jobs that are due, and decide which of their slots run.

Begin with ``due_jobs``, and continue with ``slot_planner``.
"""
