"""Skips a planned run on request, and can start another one instead."""

from everbell.usecases.runs.skipping import AHEAD_MAX, LATEST_US, Skipped, SkipRequest, skip

__all__ = ["AHEAD_MAX", "LATEST_US", "SkipRequest", "Skipped", "skip"]
