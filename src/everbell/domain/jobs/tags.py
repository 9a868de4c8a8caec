"""The tags that change what Everbell does with a job, and the only code that reads them. Pure.

Rules ask ``tag_facts``. Other code uses a tag's name only to set it, show it or list its jobs.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

lazy from everbell.domain.jobs.definition import Definition

AT_BOOT = "@reboot"
"""The tag of a job without a schedule that runs when its machine starts."""
MAILTO_PREFIX = "cron-mailto-"
"""The beginning of the name of an alert, and of its tag, for the MAILTO of a crontab."""
OUTPUT_TAG = "mail-output"
"""Jobs with this tag mail their output, as cron does. People set and remove it, not the code."""
MOVED_TAG = "moved-to-everbell"
"""Marks a job whose crontab line or timer ``import machine --move`` has switched off.

Importing the crontab again must not remove the job, although its line seems to be gone.
"""
GONE_TAG = "container-gone"
"""The tag of a job that was disabled because its container or label is gone."""
LINE_REMOVED_TAG = "line-removed"
"""The tag of a job that was disabled because its crontab line is gone."""
KEPT_TAG = "kept-without-line"
"""The tag of a job that is meant to run without a crontab line."""
_OWN_KINDS = frozenset(
    {AT_BOOT, MAILTO_PREFIX, OUTPUT_TAG, MOVED_TAG, GONE_TAG, LINE_REMOVED_TAG, KEPT_TAG}
)


class TagFacts(NamedTuple):
    """What a job's tags say. ``runs_at_boot`` decides whether ``at_boot`` has an effect."""

    at_boot: bool
    has_mailto: bool
    mails_output: bool
    is_moved: bool
    is_container_gone: bool
    is_line_removed: bool
    is_kept_without_line: bool


def tag_facts(tags: Collection[str]) -> TagFacts:
    """Return what some tags say. It is computed on demand, so that a run pays nothing for it."""
    return TagFacts(
        at_boot=AT_BOOT in tags,
        has_mailto=any(kind_of_tag(tag) == MAILTO_PREFIX for tag in tags),
        mails_output=OUTPUT_TAG in tags,
        is_moved=MOVED_TAG in tags,
        is_container_gone=GONE_TAG in tags,
        is_line_removed=LINE_REMOVED_TAG in tags,
        is_kept_without_line=KEPT_TAG in tags,
    )


def kind_of_tag(tag: str) -> str:
    """Return a tag, or ``MAILTO_PREFIX`` for the tag of any MAILTO."""
    return MAILTO_PREFIX if tag.startswith(MAILTO_PREFIX) else tag


def without_tag(tags: Iterable[str], kind: str) -> list[str]:
    """Return the tags in their order, except those of one ``kind_of_tag``."""
    return [tag for tag in tags if kind_of_tag(tag) != kind]


def is_own_tag(tag: str) -> bool:
    """Return whether a tag is one of those that have an effect."""
    return kind_of_tag(tag) in _OWN_KINDS


def runs_at_boot(definition: Definition) -> bool:
    """Return whether a job, or each copy of it, runs when its machine starts."""
    # A systemd timer can run both at boot and on a schedule. On any other job with a schedule, the
    # tag has no effect.
    is_plain_tag = definition.schedule and not definition.owner.startswith("systemd:")
    return tag_facts(definition.tags).at_boot and not is_plain_tag
