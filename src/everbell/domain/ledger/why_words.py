"""Words the facts and hints of ``everbell why``, from what ``explain_run`` has read."""

from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.hint_codes import HintCode, coded_hint, with_hint
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.tags import runs_at_boot
from everbell.domain.ledger.slot_history import SlotHistory
from everbell.domain.ledger.why import (
    policies_at,
    refusal_advice,
)
from everbell.domain.messages import Do, Message, Text
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_replacement
from everbell.domain.runs.states import ACTIVE, FAILED
from everbell.domain.runs.waiting import Wait
from everbell.domain.schedule.days_off import moved_note, no_slot_note
from everbell.domain.schedule.own_bounds import text_in_use
from everbell.domain.schedule.parse import zone_in_prefix
from everbell.domain.times import duration_text
from everbell.domain.work.advice import Advice
from everbell.domain.work.each_slot import as_planned


class Circumstances(NamedTuple):
    """A job's version and its other active runs, at the time that an answer is about."""

    version: JobVersion | None
    """None = the job did not exist."""
    others: Sequence[Run]
    moved: str = ""
    """How a day off has moved the slot; "" = it hasn't."""
    edits: int = 0
    """How often the job was edited since."""

    def facts(self) -> list[str]:
        """Return all of it."""
        active = [_active_fact(other) for other in self.others]
        if self.version is None:
            return active
        return [*active, *self._version_facts(self.version, has_policies=True)]

    def relevant_facts(self, *, is_overlap: bool, has_slot: bool) -> list[str]:
        """Return the facts, with the policies and the other runs only where they are the cause."""
        active = [_active_fact(other) for other in self.others]
        if self.version is None:
            return active
        definition = self.version.definition
        # The verdict about a missed run already names the misfire policy.
        facts = self._version_facts(self.version, has_policies=False)
        if is_overlap:
            return [*active, *facts, _overlap_text(definition)]
        if not has_slot and self.version.enabled and definition.active_schedule:
            facts.append(_schedule_text(definition))
        return facts

    def _version_facts(self, version: JobVersion, *, has_policies: bool) -> list[str]:
        facts = [f"this slot {self.moved}"] if self.moved else []
        if has_policies:
            facts.append(_policies(version))
        if self.edits:
            times = "once" if self.edits == 1 else f"{self.edits} times"
            facts.append(
                f"the job has been changed {times} since (it was version {version.version})"
            )
        return facts


def moved_text(history: SlotHistory, version: JobVersion, slot_us: int) -> str:
    """Return how a day off has moved a slot of a version; "" = it hasn't."""
    schedule = history.schedule(version)
    return "" if schedule is None else moved_note(schedule, slot_us)


def no_slot_text(job: Job, history: SlotHistory, at_us: int) -> str:
    """Return why a job had no slot at an instant."""
    version = history.version_at(at_us)
    if version is None or at_us <= job.created_us:
        return "the job did not exist yet"
    if not version.enabled:
        return "no run was scheduled at that time: the job was disabled"
    if version.definition.on_each:
        return f"each machine runs its own copy of the job, such as `{job.name}@HOST`"
    if version.definition.active_schedule is None and runs_at_boot(version.definition):
        return "no run was scheduled at that time: the job runs when its machine starts"
    if version.definition.active_schedule is None:
        return "no run was scheduled at that time: the job has no schedule"
    schedule = history.schedule(version)
    if schedule is None:
        return "it is unknown whether a run was scheduled: the schedule can't be read here"
    note = no_slot_note(schedule, at_us)
    return "no run was scheduled at that time" + (f": {note}" if note else "")


def result_facts(
    run: Run, retry: Run | None, definition: Definition, project_runs: int
) -> list[str]:
    """Return what came of a run, and what limited it. ``project_runs``: a node's limit."""
    facts = []
    if retry is not None:
        how = "replaced by" if is_replacement(retry.key) else "retried as"
        facts.append(f"it was {how} {run_name(retry)} ({retry.state})")
    if advice := refusal_advice(run, definition):
        facts.append(advice)
    if run.reason_code == Wait.PROJECT_RUNS.reason:
        facts.append(f"a node runs at most {project_runs} runs of one project at the same time")
    return facts


def run_hint(state: str, run: Run, retry: Run | None, repeat: Advice, name: str) -> Text:
    """Return the command that helps most with a run. ``name``: its job, as commands take it."""
    if state in FAILED:
        return Message(t"see its output: {Do(f'run logs {run.id}')}")
    if retry is not None:
        return Message(t"see the run that stands in for it: {Do(f'run get {retry.id}')}")
    if state == "skipped" and run.reason_code == ReasonCode.RESCHEDULED:
        # It may still come, at another time.
        return Message(t"see what is planned: {Do(f'job next {name}')}")
    if state == "skipped" and run.reason_code == ReasonCode.OVERLAP:
        return Message(t"to queue such runs instead: {Do(f'job edit {name} --overlap queue')}")
    return Message(t"to run it now: {repeat.command}") if repeat.command else ""


def run_name(run: Run) -> str:
    """Return what a fact calls a run."""
    return "an expired run" if run.has_expired else f"run {run.id}"


def with_list(count_text: str, command: Do, job: Job) -> Text:
    """Return a count of a job's failed work, with the hint to list that work."""
    of_job = command.plus(f" --job {job.id}")
    hint = coded_hint(HintCode.LIST_FAILED_WORK, t"see `{of_job}`", job.id)
    return with_hint(count_text, hint)


def _active_fact(run: Run) -> str:
    ending = "" if run.state in ACTIVE else f" ({run.state} later)"
    return f"run {run.id} was active at that time{ending}"


def _schedule_text(definition: Definition) -> str:
    text = text_in_use(definition.schedule, definition.override) or None
    kind = " (override)" if definition.override is not None else ""
    zone = zone_in_prefix(text or "") or definition.timezone
    return "no schedule" if text is None else f"schedule `{text}`{kind} in {zone}"


def _policies(version: JobVersion) -> str:
    definition = policies_at(version.definition, version.since_us)
    late = f"up to {duration_text(definition.misfire.window_s)} late"
    missed = {
        "skip": "missed runs don't start",
        "latest": f"the latest missed run starts {late}",
        "all": f"missed runs start {late}",
    }[definition.misfire.policy]
    return f"{_schedule_text(definition)}, {_overlap_text(definition)}, {missed}"


def _overlap_text(definition: Definition) -> str:
    others = f"{definition.max_running} others are" if definition.max_running > 1 else "another is"
    return {
        "skip": f"a run is skipped while {others} active",
        "queue": f"a run waits while {others} active",
        "allow": "runs may overlap",
        "replace": f"a new run takes over while {others} active",
    }[as_planned(definition).overlap]
