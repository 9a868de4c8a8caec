"""Step 6 of a run: store its result, and start the runs that follow it or wait for it.

Begin with ``finisher``, which stores results in batches.
"""
