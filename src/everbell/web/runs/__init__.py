"""The list of runs (``runs``), the page of one (``run``), and failed work."""
