"""Explains schedules and lists their next slots."""

from everbell.usecases.schedule.preview import Preview, PreviewRequest, job_slots, preview

__all__ = ["Preview", "PreviewRequest", "job_slots", "preview"]
