"""Health: which jobs and nodes need attention.

Start with ``health``, the rule for a job. It reads ``facts``, and joins ``failure`` and ``stalls``.
"""
