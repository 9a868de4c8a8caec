"""What happens to a job whose crontab line is gone: an import disables it, or keeps it running.

A tag records which of the two happened. Only this module reads and writes these tags.
Jobs are dicts as in the API.
"""

from collections.abc import Mapping
from typing import Any

_DISABLED_TAG = "line-removed"
_KEPT_TAG = "kept-without-line"
_TAGS = frozenset({_DISABLED_TAG, _KEPT_TAG})


def awaits_line(job: Mapping[str, Any]) -> bool:
    """Return whether an import has disabled a job, which is then enabled when its line returns."""
    return _DISABLED_TAG in job.get("tags", ()) and not job.get("enabled", True)


def is_kept(job: Mapping[str, Any]) -> bool:
    """Return whether a job is meant to have no line, so that no import disables it."""
    return _KEPT_TAG in job.get("tags", ()) or is_enabled_by_person(job)


def is_enabled_by_person(job: Mapping[str, Any]) -> bool:
    """Return whether someone has enabled a job since an import disabled it."""
    return _DISABLED_TAG in job.get("tags", ()) and job.get("enabled", True)


def as_disabled(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that disables a job until its line returns."""
    return {**body, "enabled": False, "tags": [*_other_tags(body), _DISABLED_TAG]}


def as_kept(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that lets a job continue without a line."""
    return {**body, "tags": [*_other_tags(body), _KEPT_TAG]}


def with_line(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body of a job that has a line. A job that a person has disabled stays so."""
    changes: dict[str, Any] = {"enabled": True} if awaits_line(body) else {}
    return {**body, **changes, "tags": _other_tags(body)}


def _other_tags(body: Mapping[str, Any]) -> list[str]:
    return [tag for tag in body.get("tags", ()) if tag not in _TAGS]
