"""The checker catches each way to tamper with a clean history.

A history has two sides: the *rows* that Everbell has stored, and the starts and ends that the jobs'
targets have *seen*. Times are seconds since `BEGUN`, and slot N is at second N. The checker accepts
a start that is up to 0.5 s late, and forgives more in the window of a fault.
"""

import shlex
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire
from everbell.domain.run import Attempt, Run, RunKey
from everbell.domain.times import US
from support.proof import record
from support.proof.checker import Bounds, Ledger, Verdict, Window, check, silent
from support.proof.record import Seen

BEGUN = 1_800_000_000 * US
SLOTS = 20


def at(seconds: float) -> int:
    return BEGUN + round(seconds * US)


def new_job(job_id: int, **more) -> Job:
    definition = Definition(
        name=f"job-{job_id}",
        action=CommandAction(argv=("true",)),
        schedule="@every 1s",
        misfire=Misfire(policy="all"),
        **more,
    )
    return Job(
        id=job_id, uuid=f"u{job_id}", project_id=1, definition=definition, version=1, enabled=True,
        created_us=BEGUN, updated_us=BEGUN, next_slot_us=at(SLOTS + 1),
    )  # fmt: skip


AT_LEAST_ONCE = new_job(1)
AT_MOST_ONCE = new_job(2, delivery="at_most_once")
JOBS = [AT_LEAST_ONCE, AT_MOST_ONCE]
FAULT = Window(kind="kill", begun_us=at(8), ended_us=at(9), heals_s=2)


def key_of(slot: float, job: Job = AT_LEAST_ONCE) -> RunKey:
    return RunKey(at(slot), job.id)


def seen(key: RunKey, token: int, kind: str = "start", *, at_us: int, attempt: int = 1) -> Seen:
    return Seen(kind=kind, run=key.id, key=key, attempt=attempt, token=token, who="7", at_us=at_us)


class Story:
    """A clean history of two jobs. Slot N starts at N.002, ends at N.09, and has the token N.

    Because of `FAULT`, slot 8 of `AT_LEAST_ONCE` has a second attempt at second 9, with token 100.
    Most tests tamper with slot 14 of that job, well after the fault.
    """

    def __init__(self) -> None:
        self.rows: list[Run] = []
        self.seen: list[Seen] = []
        self.attempts: dict[RunKey, list[Attempt]] = {}
        for job in JOBS:
            for slot in range(1, SLOTS + 1):
                self._add_run(key_of(slot, job), token=slot)
        self._take_over_slot_8()

    def _add_run(self, key: RunKey, token: int) -> None:
        self.rows.append(
            Run(key=key, project_id=1, version=1, state="succeeded", token=token, node="n1")
        )
        self.seen.append(seen(key, token, at_us=key.slot_us + 2000))
        self.seen.append(seen(key, token, "end", at_us=key.slot_us + 90_000))

    def _take_over_slot_8(self) -> None:
        key = key_of(8)
        self.attempts[key] = [
            Attempt(attempt=1, token=8, node="n1", state="lost", started_us=0, finished_us=0)
        ]
        self.seen.append(seen(key, 100, at_us=at(9), attempt=2))
        self.seen.append(seen(key, 100, "end", at_us=at(9) + 9, attempt=2))
        self.change(self.row(slot=8), attempt=2, token=100)

    def row(self, slot: int, job: Job = AT_LEAST_ONCE) -> Run:
        return next(row for row in self.rows if row.key == key_of(slot, job))

    def start(self, slot: int, job: Job = AT_LEAST_ONCE, attempt: int = 1) -> Seen:
        return self._event("start", key_of(slot, job), attempt)

    def end(self, slot: int) -> Seen:
        return self._event("end", key_of(slot), attempt=1)

    def _event(self, kind: str, key: RunKey, attempt: int) -> Seen:
        of_attempt = [event for event in self.seen if event.key == key and event.attempt == attempt]
        return next(event for event in of_attempt if event.kind == kind)

    def change(self, old: Run | Seen, **fields) -> None:
        """Change a row, a start or an end, and keep the events in the order of time."""
        for side in (self.rows, self.seen):
            if old in side:
                side[side.index(old)] = replace(old, **fields)
        self.seen.sort(key=lambda event: event.at_us)

    def judge(self, faults=(FAULT,)) -> Verdict:
        versions = {
            job.id: [
                JobVersion(
                    job_id=job.id, version=1, since_us=BEGUN, enabled=True,
                    definition=job.definition,
                )
            ]
            for job in JOBS
        }  # fmt: skip
        ledger = Ledger(
            rows=self.rows, jobs=JOBS, versions=versions, attempts=self.attempts,
            read_us=at(SLOTS + 0.6),
        )  # fmt: skip
        return check(self.seen, ledger, faults, Bounds(late_s=0.5))

    def violations(self, faults=(FAULT,)) -> set[str]:
        """Return the kinds of violation that the checker finds."""
        return self.judge(faults).kinds()


@pytest.fixture
def story() -> Story:
    return Story()


def test_a_clean_history_is_clean_and_gives_figures(story):
    verdict = story.judge()

    assert verdict.violations == []
    assert verdict.starts == 41
    assert verdict.rows == 40
    assert verdict.taken_over == 1
    assert verdict.late_p50_s == 0.002
    assert verdict.late_max_s == 0.002


def test_a_slot_without_a_row_and_a_start_is_missed(story):
    story.rows.remove(story.row(slot=14))
    story.seen.remove(story.start(slot=14))
    story.seen.remove(story.end(slot=14))

    assert story.violations() == {"missed"}


def test_a_start_without_a_row_is_also_unrecorded(story):
    story.rows.remove(story.row(slot=14))

    assert story.violations() == {"missed", "unrecorded"}


def test_an_attempt_that_the_ledger_does_not_know_is_unrecorded(story):
    story.attempts.clear()

    assert story.violations() == {"unrecorded"}


def test_a_doubled_start_is_a_duplicate(story):
    start = story.start(slot=14)
    story.seen.append(replace(start, at_us=start.at_us + 10, who="8"))

    assert "duplicate" in story.violations()


def test_a_second_attempt_of_an_at_most_once_job_is_a_duplicate_even_in_a_fault(story):
    start = story.start(slot=8, job=AT_MOST_ONCE)
    story.seen.append(replace(start, attempt=2, token=200, at_us=at(9.002)))

    assert "duplicate" in story.violations()


def test_two_attempts_at_once_are_a_duplicate_only_without_a_fault(story):
    story.change(story.start(slot=8, attempt=2), at_us=at(8.05))  # the first ends at 8.09

    assert story.violations(faults=[FAULT]) == set()
    assert "duplicate" in story.violations(faults=[])


def test_an_attempt_after_another_ended_without_a_fault_is_needless(story):
    assert story.violations(faults=[]) == {"needless"}


def test_a_start_a_second_after_its_slot_is_late(story):
    story.change(story.start(slot=14), at_us=at(15.002))

    assert "late" in story.violations()


def test_lateness_is_forgiven_only_in_the_window_of_a_fault(story):
    story.change(story.start(slot=9), at_us=at(9.602))

    assert "late" not in story.violations(faults=[FAULT])
    assert "late" in story.violations(faults=[])


def test_a_fault_explains_a_late_start_only_if_it_began_before_the_start_was_late(story):
    story.change(story.start(slot=14), at_us=at(19.002))
    began_at_once = replace(FAULT, begun_us=at(14.1), ended_us=at(19.002))
    began_later = replace(FAULT, begun_us=at(17), ended_us=at(19.002))

    assert "late" not in story.violations(faults=[FAULT, began_at_once])
    assert "late" in story.violations(faults=[FAULT, began_later])


def test_a_start_before_its_slot_is_early(story):
    story.change(story.start(slot=14), at_us=at(14) - 1)

    assert "early" in story.violations()


def test_swapped_tokens_are_stale(story):
    story.change(story.start(slot=8, attempt=1), token=100)
    story.change(story.start(slot=8, attempt=2), token=8)

    assert "stale" in story.violations()


def test_a_first_attempt_that_starts_after_the_second_is_stale(story):
    story.change(story.start(slot=8, attempt=1), at_us=at(9.005))

    assert "stale" in story.violations()


def test_a_token_given_twice_is_stale(story):
    story.change(story.start(slot=14), token=story.start(slot=3).token)

    assert "stale" in story.violations()


def test_a_forged_success_is_lost(story):
    story.seen.remove(story.start(slot=14))
    story.seen.remove(story.end(slot=14))

    assert story.violations() == {"lost"}


def test_a_success_of_a_target_that_never_ended_is_lost_and_overlaps_later_runs(story):
    story.seen.remove(story.end(slot=14))

    assert story.violations() == {"lost", "overlap"}


def test_a_row_between_two_slots_is_a_phantom(story):
    story.rows.append(replace(story.row(slot=14), key=key_of(14.333333), state="failed"))

    assert story.violations() == {"phantom"}


def test_a_start_of_an_unknown_job_is_a_phantom(story):
    story.seen.append(seen(key_of(0, new_job(99)), token=1, at_us=at(0)))

    assert "phantom" in story.violations()


def test_a_run_that_ends_after_the_next_has_started_overlaps(story):
    story.change(story.end(slot=14), at_us=at(15.09))

    assert story.violations() == {"overlap"}


def test_a_row_that_is_still_running_is_open(story):
    story.change(story.row(slot=14), state="running")

    assert story.violations() == {"open"}


def test_a_run_of_an_at_most_once_job_may_be_lost_in_a_fault(story):
    story.change(story.row(slot=8, job=AT_MOST_ONCE), state="lost")

    assert story.violations() == set()


def test_a_run_that_is_lost_after_the_fault_is_given_up(story):
    story.change(story.row(slot=14, job=AT_MOST_ONCE), state="lost")

    assert story.violations() == {"given up"}


def test_a_missed_slot_counts_as_given_up_when_the_policy_is_to_run_all(story):
    story.change(story.row(slot=14), state="missed")

    assert "given up" in story.violations()


def test_jobs_that_start_in_the_quiet_time_are_not_silent(story):
    assert silent(JOBS, story.seen, from_us=at(15), to_us=at(20)) == []


def test_a_job_that_does_not_start_in_the_quiet_time_is_silent(story):
    of_one_job = [event for event in story.seen if event.key.job_id == AT_LEAST_ONCE.id]

    [violation] = silent(JOBS, of_one_job, from_us=at(15), to_us=at(20))

    assert violation.kind == "silent"


# --- calls that a network delays ------------------------------------------------------------------
# A first attempt may arrive after the second (at second 9) only if a cut has delayed its call. In
# such a call, `who` is the node that was cut off, `since_us` (when it connected) is before the
# middle of the cut, and `at_us` (when it arrived) is soon after the cut: for `CUT`, up to 15.5.

CUT_OFF_NODE = "10.0.0.2"
OTHER_NODE = "10.0.0.1"
CUT = Window(kind="network", begun_us=at(7.5), ended_us=at(11), cut_off=CUT_OFF_NODE)
DELAYED_CALL = {"who": CUT_OFF_NODE, "since_us": at(7.602), "at_us": at(12)}


def test_a_call_that_a_cut_has_delayed_may_arrive_after_the_next_attempt(story):
    story.change(story.start(slot=8, attempt=1), **DELAYED_CALL)

    assert story.violations(faults=[CUT]) == set()


@pytest.mark.parametrize(
    "difference",
    [
        pytest.param({"who": OTHER_NODE}, id="from a node that was not cut off"),
        pytest.param({"who": "7", "since_us": None}, id="from a program, without a connection"),
        pytest.param({"since_us": at(10.95)}, id="connected at the end of the cut"),
        pytest.param({"at_us": at(16)}, id="arrived long after the cut"),
    ],
)
def test_any_other_call_that_arrives_after_the_next_attempt_is_stale(story, difference):
    story.change(story.start(slot=8, attempt=1), **(DELAYED_CALL | difference))

    assert "stale" in story.violations(faults=[CUT])


def test_a_call_that_arrived_before_the_cut_is_not_stale(story):
    arrived_before_cut = DELAYED_CALL | {"at_us": at(7.44)}
    story.change(story.start(slot=8, attempt=1), **arrived_before_cut)
    story.change(story.start(slot=8, attempt=2), who=OTHER_NODE, since_us=at(9) - 9)

    assert "stale" not in story.violations(faults=[CUT])


def test_a_cut_that_ended_before_the_slot_does_not_excuse_a_delayed_call(story):
    story.change(story.start(slot=8, attempt=1), **DELAYED_CALL)
    earlier_cut = replace(CUT, begun_us=at(4), ended_us=at(7))

    assert "stale" in story.violations(faults=[earlier_cut, FAULT])


# --- the targets' log -----------------------------------------------------------------------------


def test_a_command_writes_its_start_and_its_end(tmp_path: Path):
    log = tmp_path / "outside.log"
    env = {
        "EVERBELL_RUN_ID": "7-1000", "EVERBELL_ATTEMPT": "2", "EVERBELL_TOKEN": "9",
        "PATH": "/usr/bin:/bin",
    }  # fmt: skip
    argv = record.command(log, lasts_s=0.05)

    done = subprocess.run(argv, env=env, check=False)

    assert done.returncode == 0, shlex.join(argv)
    start, end = record.read(log)
    assert start.kind == "start"
    assert end.kind == "end"
    assert start.key == RunKey(1000, 7)
    assert start.attempt == 2
    assert start.token == 9
    assert end.at_us - start.at_us >= 50_000
