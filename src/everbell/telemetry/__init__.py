"""Logs, metrics and traces.

Start with ``instruments.py``, which sets up a node's ``metrics.py`` and ``traces.py`` from its
settings. ``logs.py`` sets up logging.
"""
