"""Warns when an edit ends the effect of a tag. Pure."""

from collections.abc import Iterable, Iterator
from shlex import quote

from everbell.domain.alerts.alerts import reports
from everbell.domain.hint_codes import joined_text, restated
from everbell.domain.job import Job
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.tags import AT_BOOT, kind_of_tag, runs_at_boot


def removed_tags(old: Job, new: Job) -> list[str]:
    """Return the tags that a change removes."""
    # The alert for a crontab's new MAILTO takes over from that of the old one.
    remaining = set(map(kind_of_tag, new.definition.tags))
    return [tag for tag in old.definition.tags if kind_of_tag(tag) not in remaining]


def tag_notes(old: Job, new: Job, alerts: Iterable[Job]) -> Iterator[str]:
    """Yield a warning if the job no longer runs at boot, and for each alert that loses it."""
    name = f"job `{new.name:.80}`"
    if runs_at_boot(old.definition) and not runs_at_boot(new.definition):
        why = f"that takes the tag `{AT_BOOT}`, on a job without a schedule"
        yield f"{name} no longer runs when its machine starts: {why}"
    losses: dict[str, str] = {}
    for alert in alerts:
        action = alert.definition.action
        if isinstance(action, NotifyAction) and reports(alert, old) and not reports(alert, new):
            text = f"is no longer reported by the alert `{alert.name:.80}`"
            losses |= dict.fromkeys(action.tags, text)
    for tag in removed_tags(old, new):
        if loss := losses.get(tag):
            undo = f"everbell job edit {new.id} --add-tag {quote(tag)}"
            hint = restated(f"; to restore it: `{undo}`", "; you can add the tag again")
            yield joined_text(f"without the tag `{tag}`, {name} ", loss, hint)
