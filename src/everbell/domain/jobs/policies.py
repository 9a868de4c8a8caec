"""How a job runs: what happens after missed slots, failures and clock changes, and what follows."""

from typing import Annotated, Literal

from everbell.domain.fields import (
    DAY_S,
    NAME,
    YEAR_S,
    Rule,
    duration,
)
from everbell.domain.record import Record

WEEK_S = 7 * DAY_S
"""How long after its time a missed slot can still run: if a machine was off, its
daily and weekly jobs run when it is back. Runs are stored for longer (``engine.history_days``)."""


MisfirePolicy = Literal["skip", "latest", "all"]


class Misfire(Record, frozen=True):
    """What to do with slots that no node started in time.

    ``skip`` runs none of them, ``latest`` the latest within the window, ``all`` the latest
    ``max_catch_up`` within the window, oldest first. The others are recorded as ``missed``.
    With ``all``, each slot counts: a later success doesn't make up for a failed or missed run.
    A job that names its date catches up all slots too, unless you choose ``latest``, which is then
    stored with a ``max_catch_up`` of 1. A job that names its previous slot or the day before
    catches up all slots even with ``latest``. A job that restarts a container defaults to ``skip``,
    unless it names a window.
    """

    policy: MisfirePolicy = "latest"
    window_s: Annotated[float, duration(ge=0, le=10 * YEAR_S)] = WEEK_S
    max_catch_up: Annotated[int, Rule(ge=1, le=10_000)] = 100

    # `latest` is also the default, so the limit marks the choice. That needs no new field, and a
    # node of release 2.0 catches up one slot too.
    @property
    def is_chosen_latest(self) -> bool:
        """Whether it says to catch up only the latest slot, even if the job names its date."""
        return self.policy == "latest" and self.max_catch_up == 1


MAX_RETRIES = 100


class Retry(Record, frozen=True):
    """How many times a failed run is retried, and when.

    There are up to ``max`` retries. The first waits ``delay``, each further one ``multiplier``
    times as long, up to ``cap``. ``jitter`` (0 to 1) shortens each wait by up to that fraction, so
    that runs don't retry at the same time. ``on`` lists the results that are retried.
    """

    max: Annotated[int, Rule(ge=0, le=MAX_RETRIES)] = 0
    delay_s: Annotated[float, duration(ge=0, le=7 * DAY_S)] = 1.0
    multiplier: Annotated[float, Rule(ge=1, le=100)] = 1.0
    cap_s: Annotated[float, duration(ge=0, le=31 * DAY_S)] = 3600.0
    jitter: Annotated[float, Rule(ge=0, le=1)] = 0.0
    on: tuple[Literal["failed", "timed_out"], ...] = ("failed", "timed_out")


class Dst(Record, frozen=True):
    """What to do when a clock change skips a local time or repeats it."""

    gap: Literal["run_after", "skip"] = "run_after"
    overlap: Literal["first", "second", "both"] = "first"


class OnFailure(Record, frozen=True):
    """The job is parked after ``park_after`` failed runs in a row; 0 = never."""

    park_after: Annotated[int, Rule(ge=0, le=1000)] = 0


ThenOn = Literal["success", "failure", "always"]


class Then(Record, frozen=True):
    """A job to start when a run ends: a name in the same project, an id or a uuid.

    ``on``: ``success``; ``failure`` (failed, timed out or lost); ``always``. It starts ``delay``
    after the end. Nothing follows a run that was cancelled before its start.
    """

    job: Annotated[str, NAME]
    on: ThenOn = "success"
    delay_s: Annotated[float, duration(ge=0, le=7 * DAY_S)] = 0.0


OnDayOff = Literal["next", "previous"]
ON_DAY_OFF = Rule(
    "Move a slot on a weekend or an excluded day to the `next` or `previous` working day. Null = it"
    " stays on a weekend, and is dropped on an excluded day"
)
Leftovers = Literal["wait", "stop", "stop_group"]
LEFTOVERS = Rule(
    "What happens to the processes that a program leaves when it exits: `wait` while they work, and"
    " after a success let idle ones continue until the job's next run, and daemons beyond it;"
    " `stop` them at once; `stop_group`: kill those of its process group, and leave daemons"
    " running. Null = `wait`, or `stop_group` for a command from before version 1.0"
)


DEFAULT_WAIT_S = 6 * 3600.0


class Needs(Record, frozen=True):
    """Names of jobs in the same project that must succeed before a slot of this job runs.

    Each counts with its latest slot at or before that slot. The run fails after ``wait``, or after
    nine tenths of the time to the next slot if that is shorter. With the default ``wait``, a job
    that catches up each slot keeps waiting while the run that it waits for is queued or running.
    """

    jobs: Annotated[tuple[Annotated[str, NAME], ...], Rule(min_length=1, max_length=16)]
    wait_s: Annotated[float, duration(ge=1, le=7 * DAY_S)] = DEFAULT_WAIT_S


_Codes = Annotated[
    tuple[Annotated[int, Rule(ge=0, le=255)], ...], Rule(min_length=1, max_length=256)
]
_Texts = Annotated[
    tuple[Annotated[str, Rule(min_length=1)], ...], Rule(min_length=1, max_length=10)
]


class Expect(Record, frozen=True):
    """What a successful attempt looks like. One that breaks a rule fails, and isn't retried.

    ``codes``: the exit codes that are success. A quicker attempt than ``min_duration`` fails. Each
    ``text`` must be in the output, and no ``no_text``; they are plain, case-sensitive, on one line
    and up to 200 bytes long.
    """

    codes: _Codes | None = None
    min_duration_s: Annotated[float, duration(gt=0, le=31 * DAY_S)] | None = None
    text: _Texts | None = None
    no_text: _Texts | None = None
