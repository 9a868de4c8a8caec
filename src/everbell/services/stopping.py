"""Stops a job's active runs, within a second and on all nodes."""

from everbell.usecases.runs.stopping import KILLED_S, PAGE, POLL_S, TERM_S, kill, stop_runs

__all__ = ["KILLED_S", "PAGE", "POLL_S", "TERM_S", "kill", "stop_runs"]
