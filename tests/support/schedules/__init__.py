"""Texts of schedules, and a slow reference for their slots."""
