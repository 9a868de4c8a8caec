"""Exports jobs as files: like the API's answers without default values, or as a crontab."""

from everbell.usecases.files.exports import without_defaults

__all__ = ["without_defaults"]
