"""What happens to a job whose crontab line is gone: an import disables it, or keeps it running.

A tag records which of the two happened. Only this module writes these tags.
Jobs are dicts as in the API.
"""

from collections.abc import Mapping
from typing import Any

from everbell.domain.jobs.tags import KEPT_TAG, LINE_REMOVED_TAG, tag_facts, without_tag


def awaits_line(job: Mapping[str, Any]) -> bool:
    """Return whether an import has disabled a job, which is then enabled when its line returns."""
    return tag_facts(job.get("tags", ())).is_line_removed and not job.get("enabled", True)


def is_kept(job: Mapping[str, Any]) -> bool:
    """Return whether a job is meant to have no line, so that no import disables it."""
    return tag_facts(job.get("tags", ())).is_kept_without_line or is_enabled_by_person(job)


def is_enabled_by_person(job: Mapping[str, Any]) -> bool:
    """Return whether someone has enabled a job since an import disabled it."""
    return tag_facts(job.get("tags", ())).is_line_removed and job.get("enabled", True)


def as_disabled(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that disables a job until its line returns."""
    return {**body, "enabled": False, "tags": [*_other_tags(body), LINE_REMOVED_TAG]}


def as_kept(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that lets a job continue without a line."""
    return {**body, "tags": [*_other_tags(body), KEPT_TAG]}


def with_line(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body of a job that has a line. A job that a person has disabled stays so."""
    changes: dict[str, Any] = {"enabled": True} if awaits_line(body) else {}
    return {**body, **changes, "tags": _other_tags(body)}


def _other_tags(body: Mapping[str, Any]) -> list[str]:
    return without_tag(without_tag(body.get("tags", ()), LINE_REMOVED_TAG), KEPT_TAG)
