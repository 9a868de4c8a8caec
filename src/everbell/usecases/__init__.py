"""Use cases, by subject. Each checks the rights of its actor. This package is not public.

Start with ``context``, which has the ``Services`` and the ``Actor`` that use cases take. Then read
``jobs.jobs`` and ``runs.runs`` for typical changes, and ``jobs.job_views`` for responses.
"""
