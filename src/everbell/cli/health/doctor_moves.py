"""The part of ``everbell doctor`` about the crontabs and timers that this machine has moved."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from everbell.cli.importing.moving import drift, news, places, record
from everbell.cli.importing.moving.drift import Drift
from everbell.cli.importing.moving.record import Original
from everbell.cli.messages import plain
from everbell.cli.output import some
from everbell.compat.systemd.units import MOVED_DROP_IN
from everbell.domain.errors import UserError
from everbell.usecases.health.doctor import BAD, OK, WARN, Finding

_ACCEPT = "everbell import machine --accept"


def check_originals(moved: Sequence[Original], *, with_advice: bool) -> list[Finding]:
    """Check that each move has ended, and that its originals are as it left them.

    ``with_advice``: also report findings that don't cause an alert.
    """
    findings = []
    drifts = list[Drift]()
    interrupted = record.unfinished(moved)
    if interrupted and (with_advice or not record.is_locked()):
        findings.append(Finding(BAD, "move", *interrupted))
    done = [original for original in moved if original.is_done]
    for original in done:
        try:
            drifts += drift.changes_of(original)
            if with_advice:
                drifts += drift.misread_lines(original)
        except (UserError, OSError) as error:
            findings.append(Finding(BAD, "move", f"can't check {original.name}: {error}"))
    back = {change.original.name: change.original for change in drifts if change.change == "back"}
    drifts = [change for change in drifts if not change.is_settled({})]
    watchers = [(original, original.watcher) for original in done] if with_advice else []
    changed_jobs = [(change.original, change.job.uuid) for change in drifts]
    stored = drift.read_jobs([*watchers, *changed_jobs])
    unsettled = [change for change in drifts if not change.is_settled(stored)]
    if not with_advice:
        # A finding names all jobs of a file, so its text also changes when one of them is settled.
        problems = {finding.found for finding in findings}
        problems |= {f"{change.job.uuid} {change.change}" for change in unsettled}
        news.report_again_if_new(moved, problems)
    # A person has chosen to keep these originals, so another move must leave them alone.
    accepted_names = back.keys() - {change.original.name for change in unsettled}
    options = "".join(_exclude_option(back[name]) for name in sorted(accepted_names))
    findings += _drift_findings(unsettled, stored, options)
    if with_advice and done:
        findings += _unwatched(done, stored)
    return findings or [Finding(OK, "move", "no moved crontab line or timer needs attention")]


def _exclude_option(original: Original) -> str:
    name = original.path or Path(original.timer).name
    return f" --exclude {shlex.quote(name)}"


def _drift_findings(
    drifts: Sequence[Drift], stored: drift.Stored, options: str
) -> Iterator[Finding]:
    """Yield one finding for all jobs of an original that have the same change."""
    groups: dict[tuple[str, ...], list[Drift]] = {}
    for change in drifts:
        groups.setdefault((change.original.name, change.change, change.why), []).append(change)
    # The last line becomes the cause in `status`, and work that runs twice is the worst.
    for group in sorted(groups.values(), key=lambda group: group[0].change == "back"):
        first = group[0]
        text, hint = _describe(first, [change.name(stored) for change in group], options)
        if first.change in {"back", "gone"} and first.job.uuid not in stored:
            hint += f"; this machine can't see a disabled job, so then also run `{_ACCEPT} JOB`"
        yield Finding(WARN, "move", text, plain(hint))


def _describe(change: Drift, names: Sequence[str], options: str) -> tuple[str, str]:
    original = change.original
    jobs = some(names)
    job = shlex.quote(names[0]) if len(names) == 1 else "JOB"
    disable = f"`everbell job disable {job}`"
    match change.change:
        case "back":
            text = f"{original.name} is switched on again, so jobs may run twice: {jobs}"
            scheduler = "cron" if original.path else "systemd"
            undo = f"to let {scheduler} do the work instead, run {disable}"
            return text, f"`{original.command}{options}` switches it off; {undo}"
        case "blocked":
            text = f"{original.name} is enabled again, but can't start since its move to {jobs}"
            undo = f"to go back, run {disable} and remove {original.timer}.d/{MOVED_DROP_IN}"
            return text, f"`{original.command}{options}` applies its changes to the job; {undo}"
        case "gone":
            subject = (
                f"moved lines of {original.path} are" if original.path else f"{original.name} is"
            )
            keep = f"to keep the jobs, run `{_ACCEPT} {shlex.quote(original.name)}`"
            return f"{subject} gone, but jobs still run: {jobs}", f"{disable} stops one; {keep}"
        case "unclear":
            text = f"{original.path} has identical moved lines; it is unclear which are those of"
            again = f"then run `{original.command}{options}`"
            return f"{text} {jobs}", f"{places.UNCLEAR_HINT}; {again}"
        case "differs":
            text = f"{jobs} may differ from what cron did with {original.name}: {change.why}"
            return text, f"correct the job, or run `{_ACCEPT} {job}`"


def _unwatched(done: Sequence[Original], stored: drift.Stored) -> Iterator[Finding]:
    if not any(original.watcher and stored.get(original.watcher, True) for original in done):
        text = "no job checks whether the moved crontab lines and timers are back or gone"
        yield Finding(WARN, "move", text, plain(f"`{done[-1].command}` adds one"))
