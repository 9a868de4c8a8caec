"""What ``everbell failed`` prints about the slots that recurring jobs still have to run.

A retry names each job with its slots::

    `export`: 2 slots, from 2026-12-31 02:00:00 UTC to 2027-01-01 02:00:00 UTC

It also names the slots that it has left out, each with the *obstacle* (such as a disabled job) and
the command to type. A *risk* is an obstacle that the user can accept with ``--include``. Finally,
it names *earlier* slots: the older failures of jobs for which it runs only the latest slot.
"""

import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, get_args

from everbell.cli.messages import plain
from everbell.cli.output import count, local_time
from everbell.domain.messages import Do, Message, Text
from everbell.domain.runs.states import NOT_RUN
from everbell.domain.work.counts import UndoneSlots, replaceable_text
from everbell.domain.work.slots import EARLIER, earlier_text
from everbell.domain.work.undone import OBSTACLES, Risk
lazy from everbell.cli.api import Api
lazy from everbell.client.errors import Forbidden, NotFound
lazy from everbell.client.records import EarlierSlots, FailedChange, OwedSlots

if TYPE_CHECKING:
    from everbell.shapes.responses import FailedWorkJson

NEVER_RAN = "never ran"
SINGLE_READS = 20
"""With more jobs than this, pages of all jobs are read in place of each job."""
_FLAGS = {"job_key": "--job", "from": "--since", "to": "--until", "project": "--project"}


def typed_command(verb: str, options: Mapping[str, Any], *risks: str) -> Do:
    """Return the typed command, with ``--include`` added for each risk."""
    words = ["failed", verb, *options.get("ids", ())]
    for included in dict.fromkeys((*options["include"], *risks)):
        words += ["--include", included]
    for name, flag in _FLAGS.items():
        if options[name] is not None:
            words += [flag, options[name]]
    return Do(plain(shlex.join(words)))


def state_text(work: FailedWorkJson) -> str:
    """Return the state of an item of the list, which marks a slot that never ran."""
    has_not_run = "slot" in work and work["run"]["state"] in NOT_RUN
    return NEVER_RAN if has_not_run else work["state"]


def slot_summary(
    works: Sequence[FailedWorkJson], options: Mapping[str, Any], *, is_complete: bool
) -> list[Text]:
    """Return lines that count the slots of a list, and say how to run them."""
    states = Counter(state_text(work) for work in works if "slot" in work)
    if not states:
        # Slots come last in the list, so an incomplete one may not have reached them.
        return [] if is_complete else ["scheduled runs come after these, uncounted"]
    slots = [work for work in works if "slot" in work]
    lines: list[Text] = [*_slot_counts(slots, is_complete=is_complete)]
    if states["failed"]:
        lines.append(Message(t"to retry what has failed: `{typed_command('retry', options)}`"))
    if states[NEVER_RAN]:
        command = typed_command("retry", options, "never_ran")
        lines.append(Message(t"to include what never ran: `{command}`"))
    return lines


def _slot_counts(slots: Sequence[FailedWorkJson], *, is_complete: bool) -> list[str]:
    """Return the count that ``status`` shows, and a line for each other kind of slot in a list."""
    waiting = [slot for slot in slots if slot["state"] != "retrying"]
    counted = [slot for slot in waiting if not slot.get("is_replaceable")]
    skipped = sum(slot["run"]["state"] == "skipped" for slot in counted)
    undone = UndoneSlots(len(counted) - skipped, skipped, is_cut=not is_complete)
    lines = [undone.text] if undone.text else []
    if never_ran := sum(state_text(slot) == NEVER_RAN for slot in counted):
        lines[0] += f" ({never_ran} {NEVER_RAN})"
    if replaceable := len(waiting) - len(counted):
        lines.append(replaceable_text(replaceable))
    if retrying := len(slots) - len(waiting):
        lines.append(f"{count(retrying, 'scheduled run')} being retried")
    return lines


class _Place(NamedTuple):
    """What the report needs to know about a job, to show its times and to advise commands."""

    project: str
    zone: str
    is_parked: bool = False
    """Whether the job is parked but not disabled, so that ``job resolve`` lets it run again."""


class SlotReport:
    """The slots of a retry or dismissal in words, by job. ``options``: as they were typed."""

    def __init__(self, api: Api, change: FailedChange, options: Mapping[str, Any]) -> None:
        self._groups = sorted(change.scheduled, key=lambda group: (group.project_id, group.job))
        self._earlier = sorted(change.earlier, key=lambda group: (group.project_id, group.job))
        groups: list[OwedSlots | EarlierSlots] = [*change.scheduled, *change.earlier]
        self._options = options
        self._places = _read_places(api, groups)
        self._has_several_projects = len({group.project_id for group in groups}) > 1

    def handled_lines(self, total: int) -> list[str]:
        """Return each job with the number and the period of its slots, and the rest of a total."""
        groups = [group for group in self._groups if group.left_out is None]
        lines = [f"  {self._text(group)}" for group in groups]
        others = total - sum(group.count for group in groups)
        if groups and others > 0:
            lines.append(f"  requests and one-time jobs: {count(others, 'run')}")
        return lines

    def left_out_lines(self) -> list[Text]:
        """Return each reason to leave slots out, with its jobs and what to type for them."""
        lines: list[Text] = []
        for obstacle, why in OBSTACLES.items():
            groups = [group for group in self._groups if group.left_out == obstacle]
            if amount := sum(group.count for group in groups):
                lines.append(f"{count(amount, 'slot')} left out: {why}")
            for group in groups:
                lines.append(f"  {self._text(group)}")
                lines.append(Message(t"    {self._advice(group, obstacle)}"))
        return lines

    def earlier_lines(self) -> list[str]:
        """Return the jobs whose earlier slots aren't retried, each with the command for them."""
        if not self._earlier:
            return []
        lines = ["earlier runs aren't retried; if each slot of a job counts, type:"]
        for group in self._earlier:
            # Don't copy the typed `--include` values. The user accepted those risks, such as
            # `at_most_once`, for the latest slot only.
            options = {
                "include": [EARLIER, "never_ran"] if group.never_ran else [EARLIER],
                "job_key": group.job,
                "from": group.first_slot.isoformat(timespec="seconds"),
                "to": self._options["to"],
                "project": self._places[group.job_id].project,
            }
            amount = earlier_text(group.count, is_whole=group.is_whole)
            lines.append(plain(t"  `{group.job}`, {amount}: `{typed_command('retry', options)}`"))
        lines.append("  give such a job `--misfire all` first, or a long retry skips its new runs")
        return lines

    def _text(self, group: OwedSlots) -> str:
        place = self._places[group.job_id]
        first = local_time(group.first_slot.isoformat(), place.zone)
        last = local_time(group.last_slot.isoformat(), place.zone)
        period = f"at {first}" if first == last else f"from {first} to {last}"
        project = f" in `{place.project}`" if self._has_several_projects else ""
        return plain(f"`{group.job}`{project}: {count(group.count, 'slot')}, {period}")

    def _advice(self, group: OwedSlots, obstacle: str) -> Text:
        """Return what to type for slots that were left out because of this obstacle."""
        project = self._places[group.job_id].project  # another may have a job of the same name
        options = dict(self._options)
        # Narrow the command to this job, unless the user has named a job or runs. The group may
        # then be of another job in their pipeline, and naming that one would select different
        # slots.
        if options["job_key"] is None and not options["ids"]:
            options |= {"job_key": group.job, "project": project}
        job = plain(shlex.join([group.job, "--project", project]))
        if obstacle == "stopped" and self._places[group.job_id].is_parked:
            # After `--include stopped`, the job would stay parked, and catch up again later.
            retry = typed_command("retry", options)
            return Message(t"first `{Do(f'job resolve {job}')}`, then `{retry}`")
        if obstacle in get_args(Risk):
            return Message(t"to run anyway: `{typed_command('retry', options, obstacle)}`")
        if obstacle == "overlap_replace":
            retry = typed_command("retry", options)
            return Message(t"first `{Do(f'job edit {job} --overlap queue')}`, then `{retry}`")
        if obstacle == "unmet_need":
            return Message(t"see `{Do(f'why {job} --at {group.first_slot.isoformat()}')}`")
        return Message(t"see `{Do(f'job get {job}')}`")


def _read_places(api: Api, groups: Sequence[OwedSlots | EarlierSlots]) -> dict[int, _Place]:
    """Read the groups' jobs, by id. For one that can't be read, use its project's id and UTC."""
    places = {group.job_id: _Place(str(group.project_id), "UTC") for group in groups}
    with suppress(Forbidden, NotFound):  # a key that can't read, or a job that was just deleted
        if len(places) > SINGLE_READS:
            jobs = api.pages("jobs_list", {})["data"]
        else:
            jobs = [api.call("jobs_get", job_id)["data"] for job_id in places]
        for job in jobs:
            is_parked = bool(job["parked"]) and job["enabled"]
            places[job["id"]] = _Place(job["project"], job["timezone"], is_parked)
    return places
