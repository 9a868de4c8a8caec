"""Chooses the command that alerts, ``why`` and other messages advise for undone work. Pure.

If last night's ``export`` has failed, the advice is usually::

    everbell failed retry --job export

``failed retry`` finds the work that is still undone when it is typed, and queues it again. It is
therefore safe to type twice, or a day later, and ``advise`` chooses it wherever that is enough.
Otherwise the advice is ``backfill``, ``run retry`` or ``job run``.
"""

from collections.abc import Sequence
from shlex import quote
from typing import Literal, NamedTuple
from zoneinfo import ZoneInfo

from everbell.domain.job import Job
from everbell.domain.jobs.obstacles import has_no_code
from everbell.domain.messages import Do, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.run import Run
from everbell.domain.runs.keys import slot_in_key
from everbell.domain.schedule.base import aware
from everbell.domain.times import US, iso
from everbell.domain.work.counts import LIST_COMMAND
from everbell.domain.work.each_slot import each_slot_counts
from everbell.domain.work.results import does_work, has_surely_failed
from everbell.domain.work.slots import is_undone
from everbell.domain.work.undone import obstacles, was_dropped

Origin = Literal["slot", "listed", "single", "manual", "expired"]
"""What kind of work a run has left undone, which decides how it can be repeated:

- ``slot``: a slot of a recurring job, or a run that such a slot's success started through ``then``.
- ``listed``: an item of ``everbell failed list``: a run with input, a run requested with ``--at``,
  or the run of a one-time job.
- ``single``: a slot that `failed retry` won't find, so the command must name its run or its time.
  An example is a slot that was moved to an earlier time, and has failed before it was due.
- ``manual``: work that starting the job by hand would do, such as a manual run without input.
- ``expired``: work whose run was deleted with the old history.
"""


class Selection(NamedTuple):
    """The options of a `failed retry` command."""

    job: str | None
    """The job's name; None = all jobs of the project."""
    since_us: int | None = None
    """The earliest slot to repeat; None = no limit."""
    never_ran: bool = False
    """Whether to add the slots that were missed, or skipped by a hold or another run."""
    may_miss_older: bool = False
    """Whether the problem may have begun before ``since_us``."""

    def command(self, project: str | None = None, zone: ZoneInfo | None = None) -> Text:
        """Return the command that repeats this work."""
        return retry_command(
            project, self.job, since_us=self.since_us, zone=zone, never_ran=self.never_ran
        )


class SlotRetry(NamedTuple):
    """The retry of one slot of a job that runs at most once, whose run has reported a failure.

    `failed retry` leaves out the started runs of such a job, because they may have done their work,
    unless it gets ``--include at_most_once``. We advise that for this one slot only. A
    ``Selection`` wouldn't do: those are widened and merged, and could then cover a slot that timed
    out after doing its work.
    """

    job: str
    slot_us: int

    def command(self, project: str | None = None, zone: ZoneInfo | None = None) -> Text:
        """Return the command that repeats only this slot."""
        # Round the end up, because a follower's slot can have a fraction of a second.
        return Do(
            "failed retry --include at_most_once"
            f" --job {quote(self.job)} --since {_whole_second(self.slot_us, zone)}"
            f" --until {_whole_second(self.slot_us + US - 1, zone)}{project_flag(project)}"
        )


class Advice(NamedTuple):
    """A command that repeats work, and its parts for callers that merge several."""

    command: Text = ""
    """Empty if no command helps."""
    selection: Selection | None = None
    """None unless the command is a `failed retry`."""
    has_downstream: bool = False
    """Whether the command is a `run retry` with ``--downstream``."""
    slot_retry: SlotRetry | None = None
    """Set if ``selection`` would leave the run out, so that the command is for this slot alone."""


def advise(
    job: Job,
    run: Run | None,
    origin: Origin,
    project: str | None = None,
    *,
    needed_us: int | None = None,
    downstream: bool = False,
    since_us: int | None = None,
) -> Advice:
    """Return how to repeat a run that didn't succeed. ``run`` None = its slot has no row.

    ``needed_us`` is the slot's time, if the caller knows that it is part of a pipeline. A job
    that waits for this slot (``needs``) ignores manual runs, so ``job run`` doesn't help then.
    ``downstream``: the runs that gave up waiting for this one must be repeated too.
    ``since_us``: when the problem began. Older slots may have been repaired by hand.
    """
    if not can_repeat(job):
        return Advice()
    job_argument = quote(job.name) + project_flag(project)
    run_now = Advice(Do(f"job run {job_argument}"))
    if origin == "expired":
        # No run is left to retry, so all we can advise is a manual run.
        return run_now if needed_us is None else Advice()

    # Prefer `failed retry`. With a slot, it also retries the runs that gave up waiting for it. With
    # listed work it doesn't, so it won't do if those must be repeated.
    is_found = origin == "slot" or (origin == "listed" and not downstream)
    if is_found and run is not None and is_undone(run):
        # Most jobs only repeat their latest slot. If this one repeats every undone slot, limit the
        # command to the current problem.
        may_have_older = origin == "slot" and each_slot_counts(job.definition)
        selection = Selection(
            job.name, since_us if may_have_older else None, was_dropped(run, job.definition)
        )
        # In a pipeline, `--include at_most_once` would apply to the other jobs too.
        slot_retry = _slot_retry(job, run) if origin == "slot" and needed_us is None else None
        command = (slot_retry or selection).command(project)
        return Advice(command, selection, slot_retry=slot_retry)

    # Otherwise, name the work. A needed slot without its own row has no run id, so backfill it.
    if needed_us is not None and (run is None or _is_inside_range(needed_us, run)):
        slot_time = iso(needed_us)
        return Advice(Do(f"backfill {job_argument} --from {slot_time} --to {slot_time}"))
    if run is not None and (needed_us is not None or origin == "single"):
        option = " --downstream" if downstream else ""
        return Advice(Do(f"run retry {run.id}{option}"), has_downstream=downstream)
    return run_now


def _slot_retry(job: Job, run: Run) -> SlotRetry | None:
    """Return the retry of this slot alone, if it needs ``--include at_most_once`` and is safe."""
    is_left_out = "at_most_once" in obstacles(run, job, has_old_input=False)
    if is_left_out and has_surely_failed(run, job.definition):
        return SlotRetry(job.name, slot_in_key(run.key) or run.key.slot_us)
    return None


def can_repeat(job: Job) -> bool:
    """Return whether any command repeats a job's work. An external job only waits for a ping."""
    is_stopped = job.quarantined or job.is_retired or has_no_code(job)
    return does_work(job.definition) and not is_stopped


def _is_inside_range(slot_us: int, run: Run) -> bool:
    """Return whether a row stands for several slots, and this one isn't its first."""
    return bool(run.until_us) and run.key.slot_us != slot_us


def covering(job: str | None, selections: Sequence[Selection]) -> Selection | None:
    """Return one selection that covers all of these; None = there are none."""
    if not selections:
        return None
    starts_us = [part.since_us for part in selections if part.since_us is not None]
    since_us = min(starts_us) if len(starts_us) == len(selections) else None
    return Selection(
        job,
        since_us,
        never_ran=any(part.never_ran for part in selections),
        may_miss_older=any(part.may_miss_older for part in selections),
    )


def list_command(project: str, job: str | None) -> Do:
    """Return the command that lists the undone work of one job, or with None of all."""
    option = "" if job is None else f" --job {quote(job)}"
    return LIST_COMMAND.plus(option + project_flag(project))


def retry_command(
    project: str | None = None,
    job: str | None = None,
    *,
    since_us: int | None = None,
    zone: ZoneInfo | None = None,
    never_ran: bool = False,
    earlier: bool = False,
) -> Text:
    """Return the command for one job, or with None for all jobs of the project.

    ``since_us`` is the earliest undone slot; earlier ones may have been repaired by hand.
    ``never_ran`` adds missed slots, and ``earlier`` those before the latest. Only ``SlotRetry``
    adds ``at_most_once``.
    """
    words = ["failed retry"]
    if job is None:  # otherwise, the command would leave out the slots in a script
        words.append("--include scheduled")
    if earlier:
        words.append("--include earlier")
    if never_ran:
        words.append("--include never_ran")
    if job is not None:
        words.append(f"--job {quote(job)}")
    if since_us is not None:
        # This cuts a fraction of a second off, so the slot stays included.
        words.append(f"--since {_whole_second(since_us, zone)}")
    return Do(" ".join(words) + project_flag(project))


def _whole_second(at_us: int, zone: ZoneInfo | None) -> str:
    return aware(at_us, zone or ZoneInfo("UTC")).isoformat(timespec="seconds")
