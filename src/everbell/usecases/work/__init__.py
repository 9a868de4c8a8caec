"""Lists, retries, dismisses, marks and backfills *work*: a job's slot, or a request.

For ``everbell failed``, read ``undone_work`` and then ``undone_slots``, which uses the package
``search``. A backfill begins in ``backfill_pipeline``.
"""
