"""Steps 3 to 5 of a run: claim it, wait for its time and its limits, and execute it.

Begin with ``inflight``, which has the phase of each run. ``lanes`` decides which due run starts
next, and ``attempt`` performs it.
"""
