"""The use cases that request, stop, retry and read runs.

Begin with ``runs``, which handles one run at a time. ``everbell failed`` is in ``usecases.work``.
"""
