"""Checks a job or a run against the settings and executors of this node."""

from everbell.usecases.jobs.validate import job_problems, job_warnings, run_problems

__all__ = ["job_problems", "job_warnings", "run_problems"]
