"""Schedules: their explanations and coming slots."""
