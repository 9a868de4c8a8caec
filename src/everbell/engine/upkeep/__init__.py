"""Periodic duties: find dead nodes and take over their runs, delete old history, and end holds.

Begin with ``recovery`` or ``retention``. ``rest`` pauses these polls while the node is idle.
"""
