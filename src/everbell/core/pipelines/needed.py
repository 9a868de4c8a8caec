"""Reads from the ledger whether the needs of a slot are met, for ``domain.pipelines.needs``.

A need is the state of the slot that a run waits for, in one of the jobs that ``needs`` names. A
job's cursor is its ``next_slot_us``, the first slot that no node has decided. A range is one row of
the ledger that stands for several slots. A job with ``on_each`` has a copy for each machine.

``needs_of`` (one run) and ``read_needs`` (many) work through these steps:

1. ``_read`` makes a question of each name in ``needs``.
2. ``_answer`` loads the named jobs and their rows. It calls ``_counting`` for a plain job,
   ``_of_copy`` for each copy, and ``_absent`` if neither gives a need.
3. ``_counting`` calls ``_need`` to choose the slot, and moves on if a later slot has replaced it.
4. ``_of_slot`` turns the runs of the chosen slot into a ``Need``.

``read_slots`` calls ``_need`` directly. ``needing`` looks the other way: which jobs need this one.

There are two kinds of replacement. Under the misfire policy ``latest``, a later slot runs in place
of a missed one (``replaced_until_us``). And with ``run-instead``, a person skips a slot and runs
its work at another time (``with_replacements`` adds those runs).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.runs import with_replacements
from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job, compile_schedule
from everbell.domain.ledger.why import reason_text
from everbell.domain.pipelines.needs import (
    Need,
    has_given_up,
    has_waited,
    is_left_undone,
    latest_slot,
    must_wait,
    replaced_until_us,
    state_of,
)
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.work import deciding_run
from everbell.ports.store import Store

DETAIL_MAX = 300


class _Question(NamedTuple):
    """Asks for the state of the job ``name``, for a run that needs it at ``slot_us``."""

    project_id: int
    name: str
    slot_us: int


async def needs_of(store: Store, job: Job, key: RunKey) -> list[Need]:
    """Return what a run of a job needs; nothing if it doesn't wait. Raises StoreError."""
    return (await read_needs(store, [(job, key)]))[0]


async def read_needs(store: Store, runs: Sequence[tuple[Job, RunKey]]) -> list[list[Need]]:
    """Return what each run needs, usually with two queries for all. Raises StoreError."""
    answers = await _read(store, runs)
    # A needed run may have needs too. When its time to wait is over, a node claims it even if they
    # are unmet, only to fail it ("gave up waiting"). A claimed run normally counts as running, so
    # read the needs of such runs, and report those that still wait as queued.
    claimed = {
        need.run.key for needs in answers for need in needs if need.run and _may_give_up(need.run)
    }
    if not claimed:
        return answers
    jobs = {job.id: job for job in await store.get_jobs(sorted({key.job_id for key in claimed}))}
    asked = [(jobs[key.job_id], key) for key in sorted(claimed) if key.job_id in jobs]
    claimed_needs = zip(asked, await _read(store, asked), strict=True)
    waiting = {key for (_, key), needs in claimed_needs if must_wait(needs)}
    return [
        [
            replace(need, state="queued") if need.run and need.run.key in waiting else need
            for need in needs
        ]
        for needs in answers
    ]


def _may_give_up(run: Run) -> bool:
    return run.state == "claimed" and run.started_us is None and has_waited(run)


async def needing(store: Store, job: Job, limit: int) -> list[Job]:
    """Return the jobs with slots that need a job, or all copies of it. Raises StoreError."""
    names = [job.name, job.name.rpartition("@")[0]] if job.copy_of else [job.name]
    dependents = [
        other for name in names for other in await store.needing_jobs(job.project_id, name, limit)
    ]
    return [other for other in dependents if not other.definition.on_each]


async def _read(store: Store, runs: Sequence[tuple[Job, RunKey]]) -> list[list[Need]]:
    questions_by_run = [
        [_Question(job.project_id, name, key.slot_us) for name in job.definition.needs.jobs]
        if job.definition.needs is not None and is_of_slot(key)
        else []
        for job, key in runs
    ]
    answers = await _answer(
        store, sorted({question for of_run in questions_by_run for question in of_run})
    )
    return [
        [need for question in questions for need in answers[question]]
        for questions in questions_by_run
    ]


async def read_slots(store: Store, slots: Sequence[tuple[Job, int]]) -> list[Need]:
    """Return the state of each job's latest slot up to a time. Raises StoreError."""
    rows = await store.slot_runs([(job.id, at_us) for job, at_us in slots])
    return [await _need(store, job, runs, at) for (job, at), runs in zip(slots, rows, strict=True)]


async def _answer(store: Store, questions: list[_Question]) -> dict[_Question, list[Need]]:
    if not questions:
        return {}
    # Jobs first: a cursor that is past a slot proves that the second query sees the slot's row.
    jobs = await store.named_jobs(
        sorted({(question.project_id, question.name) for question in questions})
    )
    named = {(job.project_id, job.name): job for job in jobs}
    copies: dict[int, list[Job]] = {}
    for job in jobs:
        if job.copy_of:
            copies.setdefault(job.copy_of, []).append(job)
    pairs: list[tuple[_Question, Job]] = []
    for question in questions:
        if needed_job := named.get((question.project_id, question.name)):
            is_each = needed_job.definition.on_each
            pairs += [
                (question, member)
                for member in (copies.get(needed_job.id, ()) if is_each else (needed_job,))
            ]
    rows = (
        await store.slot_runs([(job.id, question.slot_us) for question, job in pairs])
        if pairs
        else []
    )
    answers: dict[_Question, list[Need]] = {question: [] for question in questions}
    for (question, job), runs in zip(pairs, rows, strict=True):
        original = named[question.project_id, question.name]
        if job is original:
            answers[question].append(await _counting(store, job, runs, question.slot_us))
        elif need := await _of_copy(store, original, job, runs, question.slot_us):
            answers[question].append(need)
    for question, needs in answers.items():
        if not needs:
            needs.append(_absent(question.name, named.get((question.project_id, question.name))))
    return answers


async def _counting(store: Store, job: Job, runs: list[Run], at_us: int) -> Need:
    """Return the slot that counts: the latest up to ``at_us``, or the one that replaced it."""
    need = await _need(store, job, runs, at_us)
    # If the slot was missed under the policy ``latest``, ``later_us`` is when that was recorded,
    # and else 0. The latest slot up to then replaces it, but may have been missed too, so repeat.
    while need.run and (later_us := replaced_until_us(need.run, job.definition) or 0) > at_us:
        at_us, [runs] = later_us, await store.slot_runs([(job.id, later_us)])
        if (slot_us := latest_slot(runs)) is not None and slot_us > (need.slot_us or 0):
            need = await _of_slot(store, job, runs, slot_us)
    return need


async def _of_copy(
    store: Store, original: Job, copy: Job, runs: list[Run], at_us: int
) -> Need | None:
    """Return the slot that counts for one machine; None = the machine has nothing to finish."""
    if copy.enabled:
        need = await _counting(store, copy, runs, at_us)
        has_joined_later = need.slot_us is None or (
            original.created_us < need.slot_us <= copy.created_us
        )
        return None if need.state == "no_run" and has_joined_later else need
    # The copy's machine was removed. A slot that has failed there is still undone.
    slot_us = latest_slot(runs)
    current = replace(original.definition, run_on=copy.definition.run_on)
    latest_us = _scheduled_us(replace(copy, definition=current), at_us)
    is_latest = original.enabled and slot_us is not None and slot_us >= (latest_us or 0)
    if not is_latest or not is_left_undone(
        await with_replacements(store, _own_runs(runs, slot_us))
    ):
        return None
    need = await _of_slot(store, copy, runs, slot_us)
    return replace(need, detail=f"{need.detail} (its machine was removed)".lstrip())


def _absent(name: str, job: Job | None) -> Need:
    """Return the need for a name without a job, or for a job without copies that count."""
    if job is None:
        return Need(job=name, state="no_job")
    return Need(job=name, state="no_run" if job.enabled else "disabled", job_id=job.id)


async def _need(store: Store, job: Job, runs: list[Run], at_us: int) -> Need:
    """Return the state of a job's latest slot up to ``at_us``, given its ``slot_runs``."""
    slot_us = latest_slot(runs)
    # A run of the very same slot counts whatever has happened to the job since.
    if slot_us != at_us:
        if not job.enabled:
            return Need(job=job.name, state="disabled", job_id=job.id)
        if job.next_slot_us is not None and job.next_slot_us <= at_us:
            slot_us = _scheduled_us(job, at_us)
            if slot_us is None or slot_us != latest_slot(runs):
                return Need(job=job.name, state="undecided", job_id=job.id, slot_us=slot_us)
        elif job.definition.active_schedule is None and not job.quarantined:
            return Need(job=job.name, state="no_schedule", job_id=job.id)
        else:
            slot_us = await _true_slot_us(store, job, runs, at_us)
    return await _of_slot(store, job, runs, slot_us)


def _own_runs(runs: list[Run], slot_us: int | None) -> list[Run]:
    """Return the runs of a slot, or else the range that it is in."""
    own = [run for run in runs if run.key.slot_us == slot_us and is_of_slot(run.key)]
    return own or [run for run in runs if slot_us is not None and (run.until_us or 0) >= slot_us]


async def _of_slot(store: Store, job: Job, runs: list[Run], slot_us: int | None) -> Need:
    if not (own := _own_runs(runs, slot_us)):
        return Need(job=job.name, state="no_run", job_id=job.id, slot_us=slot_us)
    run = deciding_run(await with_replacements(store, own))
    state = state_of(run)
    detail = reason_text(run) if state in {"failed", "not_run"} else ""
    detail = "it gave up waiting" if has_given_up(run) else " ".join(detail[:DETAIL_MAX].split())
    return Need(job=job.name, state=state, job_id=job.id, slot_us=slot_us, run=run, detail=detail)


async def _true_slot_us(store: Store, job: Job, runs: list[Run], at_us: int) -> int | None:
    """Return the latest slot up to ``at_us`` of a job whose cursor is past it.

    That is the slot of its newest row, unless later slots have no separate row: those in a
    range, those before the job existed, and those that passed while it was disabled.
    """
    slot_us = latest_slot(runs)
    for until_us in (run.until_us for run in runs if run.until_us is not None):
        last_us = until_us if until_us <= at_us else _scheduled_us(job, at_us)
        slot_us = max(slot_us or 0, last_us or 0)
    if slot_us is not None and job.updated_us <= slot_us:
        return slot_us
    # The job has no row, or has changed since that slot. Its schedule may have a later slot.
    later_us = _scheduled_us(job, at_us)
    if later_us is None or later_us <= (slot_us or 0):
        return slot_us
    # Only a backfill runs slots that were never planned, and it follows the current schedule.
    # A planned run has an empty ``trigger_id``. If all runs of the slot have one, they are
    # backfills or their retries, so the slot was never planned.
    own = _own_runs(runs, slot_us)
    if later_us <= job.created_us or (own and all(run.key.trigger_id for run in own)):
        return later_us
    earlier_versions = [
        version for version in await store.job_versions(job.id) if version.since_us < later_us
    ]
    return later_us if earlier_versions and not earlier_versions[-1].enabled else slot_us


def _scheduled_us(job: Job, at_us: int) -> int | None:
    """Return the latest slot up to a time by the job's current schedule."""
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError:
        return None
    return None if schedule is None else schedule.previous_us(at_us + 1)
