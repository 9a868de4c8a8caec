"""Situations of a job, each with its true answers written by hand.

A job is created on Monday at 00:00, and runs at 02:00 unless it says otherwise. People act on
Tuesday at 11:00, and the questions are asked on Tuesday at 12:00. A job is named after its
situation.
"""

from collections.abc import Callable
from typing import NamedTuple

from everbell.domain.reasons import ReasonCode
from everbell.ports.store import Verdict
from everbell.usecases.alerts.health_alerts import keep_stopped_in_view
from everbell.usecases.machines import container_labels
from support.answers.week import microseconds, moment


class Truth(NamedTuple):
    """What is true of a job. The defaults describe one that has succeeded on both nights."""

    state: str = "succeeded"
    problem: str = ""
    """The code of why the job needs attention; "" = it is OK."""
    failures: int = 0
    last_start: str | None = "Tue 02:00"
    next_at: str | None = "Wed 02:00"
    next_kind: str = "slot"
    obstacle: str = ""
    is_held: bool = False
    worst_copy: str = ""
    """For a job on each machine, the machine whose copy the other answers describe."""
    schedule: str | None = "0 2 * * *"
    earlier_success: str | None = "Mon 02:00"
    """If the last run has failed, the last success before it."""
    was_edited: bool = False
    """Whether a person has edited the job between its last success and its failure."""
    slot_instead: str | None = ""
    """What `job next` promises, if that isn't the next start: it lists no retries, and nothing
    overdue. None = it promises nothing."""
    older_output: str | None = ""
    """When the attempt with the last output started, if that isn't the last start. Each attempt
    prints its own start. None = no attempt has started."""
    is_output_older: bool = False
    cause: str = ""
    """A part of the cause of its stall, for the situations that are about it."""

    @property
    def output_of(self):
        return self.last_start if self.older_output == "" else self.older_output

    @property
    def is_ok(self):
        return not self.problem

    @property
    def is_listed_as_failing(self):
        return bool(self.problem)

    @property
    def awaits_ping(self):
        return self.state == "awaiting_ping"

    @property
    def retry_at(self):
        return self.next_at if self.next_kind == "retry" else None

    @property
    def promised_kind(self):
        return "" if self.obstacle else self.next_kind

    @property
    def planned_start(self):
        """The first run that `job next` promises."""
        return self.next_start if self.slot_instead == "" else self.slot_instead

    @property
    def next_start(self):
        """When the job really starts next: what an interface may promise."""
        return None if self.obstacle else self.next_at


class Situation(NamedTuple):
    build: Callable
    truth: Truth


SITUATIONS: dict[str, Situation] = {}
FAILED = {"state": "failed", "problem": "failed", "failures": 1}
NO_NEXT = {"next_at": None, "next_kind": ""}
DISABLED = {"state": "disabled", "obstacle": "disabled", **NO_NEXT}
RETRYING = {"state": "retrying", "next_at": "Tue 14:00", "next_kind": "retry"}
MONDAYS_OUTPUT = {"older_output": "Mon 02:00", "is_output_older": True}
RETRIES = {"max": 3, "delay": "12h", "cap": "1d"}


def situation(**answers):
    """Add a function that takes a ``JobPast`` to the table."""

    def add(build):
        SITUATIONS[build.__name__.replace("_", "-")] = Situation(build, Truth(**answers))
        return build

    return add


# --- the last run ---


@situation()
def healthy(job):
    job.create()
    job.succeeds_twice()


@situation(state="", last_start=None, next_at="Fri 02:00", schedule="0 2 * * 5")
def never_ran(job):
    job.create(schedule="0 2 * * 5")


@situation(**FAILED)
def failed_once(job):
    job.create()
    job.fails_tonight()


@situation(state="timed_out", problem="failed", failures=1)
def too_slow(job):
    job.create()
    job.fails_tonight("timed_out")


@situation(state="running", problem="failed", failures=2, last_start="Tue 11:55")
def tried_again_by_hand(job):
    job.create()
    job.runs("Mon 02:00", "failed")
    job.runs("Tue 02:00", "failed")
    job.start_by_hand("Tue 11:55")


@situation(**RETRYING, slot_instead="Wed 02:00")
def retry_waits(job):
    job.create(retry=RETRIES)
    job.fails_tonight(retry_at="Tue 14:00")


@situation(**RETRYING, slot_instead="Wed 02:00", schedule="0 2 * * 2,3")
def retry_of_first_run(job):
    job.create(schedule="0 2 * * 2,3", retry=RETRIES)
    job.runs("Tue 02:00", "failed", retry_at="Tue 14:00")


@situation(last_start="Tue 11:00")
def retry_worked(job):
    job.create(retry=RETRIES)
    attempt = job.fails_tonight(retry_at="Tue 11:00")
    job.end(job.begin(job.reread(attempt.run), "Tue 11:00"), "succeeded")


@situation(**FAILED, **NO_NEXT, last_start="Tue 04:00", earlier_success="Tue 03:00", schedule=None)
def chained(job):
    """The chained run has the slot of 02:00, but starts after the manual run."""
    job.create(schedule=None)
    parent = job.other("before-chained")
    parent.create(schedule="0 2 * * 2", then=[{"job": job.name}])
    first = parent.start("Tue 02:00")
    job.end(job.start_by_hand("Tue 03:00"), "succeeded")
    [follower] = parent.end(first, "succeeded", at="Tue 04:00").then
    job.end(job.start_queued(follower.key, "Tue 04:00"), "failed")


@situation(**NO_NEXT, state="running", last_start="Tue 04:00", schedule=None)
def two_chains(job):
    """The slower chain has the earlier slot, but starts the job last."""
    job.create(schedule=None)
    slow = job.other("slow-chain")
    slow.create(schedule="0 2 * * 2", then=[{"job": job.name}])
    fast = job.other("fast-chain")
    fast.create(schedule="0 3 * * 2", then=[{"job": job.name}])
    slow_run = slow.start("Tue 02:00")
    [first] = fast.end(fast.start("Tue 03:00"), "succeeded", at="Tue 03:10").then
    job.end(job.start_queued(first.key, "Tue 03:10"), "succeeded")
    [second] = slow.end(slow_run, "succeeded", at="Tue 04:00").then
    job.start_queued(second.key, "Tue 04:00")


@situation(
    state="awaiting_ping", last_start="Tue 11:30", next_at="Wed 11:30", schedule="30 11 * * 2,3"
)
def external(job):
    job.create(schedule="30 11 * * 2,3", action={"kind": "external"})
    job.start("Tue 11:30")


@situation(**FAILED)
def failed_after_resolve(job):
    """`job resolve` stores a new version, although it edits nothing."""
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.person("Mon 11:00").resolve(job.name)
    job.runs("Tue 02:00", "failed")


@situation(**FAILED, was_edited=True)
def failed_after_edit(job):
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.person("Mon 11:00").change(job.name, {"action": {"kind": "command", "argv": ["false"]}})
    job.runs("Tue 02:00", "failed")


@situation(**FAILED, last_start="Mon 02:00", earlier_success=None, is_output_older=True)
def check_skips_after_failure(job):
    job.create(check={"kind": "command", "argv": ["false"]})
    job.runs("Mon 02:00", "failed")
    job.runs("Tue 02:00", "skipped", reason="nothing_to_do")


@situation(
    state="waiting",
    last_start="Mon 11:00",
    next_at="Wed 11:00",
    schedule="0 11 * * *",
    is_output_older=True,
)
def needed_job_has_not_ended(job):
    needed = job.other("slow-import")
    needed.create(schedule="0 11 * * 2")
    needed.start("Tue 11:00")
    job.create(schedule="0 11 * * *")
    job.runs("Mon 11:00", "succeeded")
    job.person("Mon 12:00").change(job.name, {"needs": {"jobs": [needed.name]}})
    job.waits_for_needs("Tue 11:00", until="Tue 17:00")


@situation(
    **FAILED,
    last_start="Mon 11:00",
    earlier_success=None,
    next_at="Wed 11:00",
    schedule="0 11 * * *",
    is_output_older=True,
)
def waits_after_failure(job):
    """The waiting run must not hide the failure from a script that looks at the state."""
    needed = job.other("slow-extract")
    needed.create(schedule="0 11 * * 2")
    needed.start("Tue 11:00")
    job.create(schedule="0 11 * * *")
    job.runs("Mon 11:00", "failed")
    job.person("Mon 12:00").change(job.name, {"needs": {"jobs": [needed.name]}})
    job.waits_for_needs("Tue 11:00", until="Tue 17:00")


@situation(state="", last_start=None, next_at="Tue 14:00", next_kind="chained", schedule=None)
def follows_with_delay(job):
    job.create(schedule=None)
    parent = job.other("before-delay")
    parent.create(schedule="0 2,6 * * 2", then=[{"job": job.name, "delay": "10h"}])
    parent.runs("Tue 02:00", "succeeded", at="Tue 04:00")
    parent.runs("Tue 06:00", "succeeded")


@situation(
    state="stalled",
    problem="waiting",
    next_at="Tue 14:00",
    next_kind="retry",
    slot_instead="Wed 02:00",
    cause="waits for attempt 2",
)
def request_behind_retry(job):
    retry_waits(job)
    job.person().run(job.name)


# --- the other reasons to need attention ---


@situation(state="parked", problem="parked", failures=1, obstacle="parked")
def failed_too_often(job):
    job.create(on_failure={"park_after": 1})
    job.fails_tonight()


@situation(
    state="quarantined",
    problem="unreadable",
    last_start="Mon 02:00",
    next_at="Tue 02:00",
    obstacle="quarantined",
)
def unknown_time_zone(job):
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.decide("Tue 02:00", quarantine="its time zone is unknown")
    # Each node does this every five minutes, and only then do searches find the job.
    job.wait_for(keep_stopped_in_view(job.store, microseconds("Tue 02:05")))


@situation(state="lost", problem="lost", failures=1)
def node_died(job):
    job.create(delivery="at_most_once")
    job.runs("Mon 02:00", "succeeded")
    verdict = Verdict(run=job.start("Tue 02:00"), state="lost", reason="node_died")
    job.wait_for(job.store.recover([verdict], microseconds("Tue 02:01")))


@situation(state="failed", problem="gave_up", failures=1, **MONDAYS_OUTPUT)
def needed_job_is_late(job):
    """The run never started, so its slot dates it."""
    job.create()
    job.runs("Mon 02:00", "succeeded")
    [run] = job.decide("Tue 02:00").runs
    error = "gave up waiting for `import`"
    job.end(run, "failed", at="Tue 08:00", reason=ReasonCode.NEEDS, error=error, failures="keep")


@situation(
    state="stalled",
    problem="no_machine",
    last_start=None,
    next_at="Mon 02:00",
    obstacle="stalled",
    slot_instead="Wed 02:00",
)
def without_machine(job):
    job.create(run_on="role=database")


@situation(
    state="",
    last_start=None,
    next_at="Fri 02:00",
    obstacle="no_machine",
    schedule="0 2 * * 5",
    slot_instead="Fri 02:00",
)
def not_due_without_machine(job):
    job.create(schedule="0 2 * * 5", run_on="role=database")


@situation(state="stalled", problem="no_contact")
def silent_machine(job):
    job.installation.add_machine("silent", last_heard="Tue 02:05")
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.other(job.name, machine="silent").start("Tue 02:00")


@situation(state="stalled", problem="waiting", last_start="Mon 02:00", is_output_older=True)
def behind_a_limit(job):
    job.installation.client.limits.set("exports", 1)
    job.create(limits=["exports"])
    job.runs("Mon 02:00", "succeeded")
    job.passes("Tue 02:00", "queued", "limit")


@situation(state="stalled", problem="hanging", last_start="Mon 02:00", schedule="0 2 * * 1,3")
def never_ends(job):
    job.create(schedule="0 2 * * 1,3")
    job.start("Mon 02:00")


@situation(
    state="stalled",
    problem="replaced",
    last_start="Tue 04:00",
    schedule="0 2,3,4 * * 2,3",
)
def slower_than_its_schedule(job):
    job.create(schedule="0 2,3,4 * * 2,3", overlap="replace")
    job.runs("Tue 02:00", "cancelled", at="Tue 03:00", reason="replaced")
    job.runs("Tue 03:00", "cancelled", at="Tue 04:00", reason="replaced")
    job.start("Tue 04:00")


@situation(state="stalled", problem="interrupted", last_start="Tue 07:00")
def cut_off_by_shutdowns(job):
    job.create()
    job.runs("Mon 02:00", "succeeded")
    run = job.start("Tue 02:00")
    for restart in ("Tue 03:00", "Tue 04:00", "Tue 05:00", "Tue 06:00", "Tue 07:00"):
        job.end(run, "cancelled", at=restart, retry_at=restart)
        run = job.begin(job.reread(run), restart)


@situation(state="stalled", problem="missed", last_start="Mon 02:00")
def outage(job):
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.passes("Tue 02:00", "missed", "misfire")


@situation(**DISABLED, problem="container_gone")
def container_removed(job):
    job.create()
    job.succeeds_twice()
    job.installation.set_clock("Tue 11:00")
    job.wait_for(container_labels._disable(job.services, job.stored()))


# --- the next start ---


@situation(next_at="Tue 18:00", next_kind="requested")
def run_for_later(job):
    healthy(job)
    job.person().run(job.name, at=moment("Tue 18:00"))


@situation(next_at="Wed 06:00", next_kind="moved")
def run_instead(job):
    healthy(job)
    job.person().run_instead(job.name, at=moment("Wed 06:00"))


@situation(next_at="Thu 02:00")
def skip_next(job):
    healthy(job)
    job.person().skip_next(job.name)


@situation()
def skip_later(job):
    healthy(job)
    job.person().skip_next(job.name, slot=moment("Thu 02:00"))


@situation(next_at="Thu 02:00")
def skip_made_earlier(job):
    """When Wednesday's slot was skipped, it wasn't the next one."""
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.person("Mon 11:00").skip_next(job.name, slot=moment("Wed 02:00"))
    job.runs("Tue 02:00", "succeeded")


# --- with a hold ---


@situation(obstacle="held", is_held=True)
def endless_hold(job):
    healthy(job)
    job.hold()


@situation(is_held=True)
def short_hold(job):
    healthy(job)
    job.hold(until="Tue 13:00")


@situation(obstacle="held")
def planned_hold(job):
    healthy(job)
    job.plan_hold("Wed 01:00", until="Wed 03:00")


@situation()
def planned_hold_between_runs(job):
    healthy(job)
    job.plan_hold("Tue 15:00", until="Tue 16:00")


@situation(last_start="Mon 02:00", next_at="Tue 02:00", obstacle="held", is_held=True)
def hold_since_yesterday(job):
    job.create()
    job.runs("Mon 02:00", "succeeded")
    job.hold(since="Mon 11:00")


@situation(**FAILED, obstacle="held", is_held=True)
def failed_with_hold(job):
    failed_once(job)
    job.hold()


@situation(**RETRYING, slot_instead=None, is_held=True)
def retry_passes_hold(job):
    retry_waits(job)
    job.hold()


@situation(next_at="Wed 06:00", next_kind="moved", obstacle="held")
def run_instead_into_hold(job):
    run_instead(job)
    job.plan_hold("Wed 05:00", until="Wed 07:00")


# --- disabled ---


@situation(**DISABLED)
def switched_off(job):
    healthy(job)
    job.disable()


@situation(**DISABLED, failures=1)
def failed_and_switched_off(job):
    failed_once(job)
    job.disable()


@situation(state="disabled", next_at="Tue 14:00", next_kind="retry", slot_instead=None)
def retry_passes_disable(job):
    retry_waits(job)
    job.disable()


@situation(state="disabled", next_at="Tue 18:00", next_kind="requested", obstacle="disabled")
def run_for_later_switched_off(job):
    run_for_later(job)
    job.disable()


# --- with an override ---


# Tuesday has had its run, so the override begins on Wednesday.
@situation(next_at="Wed 15:00", schedule="0 15 * * *")
def overridden(job):
    healthy(job)
    job.person().change(job.name, {"override": "0 15 * * *"})


@situation(next_at="Wed 15:00", obstacle="held", is_held=True, schedule="0 15 * * *")
def overridden_into_hold(job):
    overridden(job)
    job.hold(until="Wed 16:00")


# --- on each machine ---


@situation(**FAILED, worst_copy="web2")
def each_with_failure(job):
    web1, web2 = job.create_on_each()
    web1.succeeds_twice()
    web2.fails_tonight()


@situation(**RETRYING, slot_instead="Wed 02:00", worst_copy="web1")
def each_with_retry(job):
    web1, web2 = job.create_on_each(retry=RETRIES)
    web1.fails_tonight(retry_at="Tue 14:00")
    web2.succeeds_twice()


@situation(**FAILED, worst_copy="web1", obstacle="held", is_held=True)
def each_with_hold(job):
    web1, web2 = job.create_on_each()
    web1.fails_tonight()
    web2.succeeds_twice()
    job.hold()
