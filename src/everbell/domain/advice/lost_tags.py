"""Warns when an edit removes a tag that makes Everbell do something. Pure.

A file or a request gives all tags, so a user can easily drop one such as ``mail-output``.
"""

from collections.abc import Iterable, Iterator
from shlex import quote

from everbell.domain.alerts.alerts import reports
from everbell.domain.hint_codes import restated
from everbell.domain.job import Job
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.tags import (
    AT_BOOT,
    GONE_TAG,
    MAILTO_PREFIX,
    MOVED_TAG,
    OUTPUT_TAG,
    kind_of_tag,
    runs_at_boot,
    tag_facts,
)
from everbell.domain.messages import Do, Message, Text

LOSSES: dict[str, Text] = {
    AT_BOOT: "no longer runs when its machine starts",
    MAILTO_PREFIX: "no longer mails its output and failures, as its MAILTO says",
    OUTPUT_TAG: "no longer mails its output",
    MOVED_TAG: Message(
        "can be removed by ",
        restated("`import crontab --prune`", "the next import of its crontab"),
        ", although cron no longer runs it",
    ),
    GONE_TAG: "stays disabled when its container returns",
}
"""What a job does without a tag. Each address of MAILTO has its own tag with that prefix."""


def removed_tags(old: Job, new: Job) -> list[str]:
    """Return the tags that a change removes, unless one with the same meaning replaces them."""
    ignored = set(map(kind_of_tag, new.definition.tags))
    # Everbell removes two tags itself, which needs no warning. GONE_TAG goes when a container
    # returns, and its job is enabled. MOVED_TAG goes when a job is handed back to cron, and
    # disabled.
    if new.enabled:
        ignored.add(GONE_TAG)
    elif old.enabled:
        ignored.add(MOVED_TAG)
    return [tag for tag in old.definition.tags if kind_of_tag(tag) not in ignored]


def tag_notes(old: Job, new: Job, alerts: Iterable[Job]) -> Iterator[Text]:
    """Yield a warning for each tag whose effect ends; alerts can select jobs by any tag."""
    losses: dict[str, Text] = {}
    for alert in alerts:
        action = alert.definition.action
        if isinstance(action, NotifyAction) and reports(alert, old) and not reports(alert, new):
            text = f"is no longer reported by the alert `{alert.name:.80}`"
            losses |= dict.fromkeys(action.tags, text)
    losses |= LOSSES
    if not runs_at_boot(old.definition):
        del losses[AT_BOOT]
    elif tag_facts(new.definition.tags).at_boot and not runs_at_boot(new.definition):
        yield Message(
            t"job `{new.name:.80}` {LOSSES[AT_BOOT]}: `{AT_BOOT}` is for jobs without a schedule"
        )
    for tag in removed_tags(old, new):
        if loss := losses.get(kind_of_tag(tag)):
            undo = Do(f"job edit {new.id} --add-tag {quote(tag)}")
            hint = restated(t"; to restore it: `{undo}`", "; you can add the tag again")
            yield Message(t"without the tag `{tag}`, job `{new.name:.80}` {loss}{hint}")
