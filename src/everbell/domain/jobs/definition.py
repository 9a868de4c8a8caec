"""A job's definition: what to run (action), when (schedule) and how (policies)."""

import re
from typing import Annotated, Any, Literal

from everbell.domain.fields import (
    DAY_S,
    EXCLUSION,
    EXCLUSIONS,
    NAME,
    OWNER,
    SCHEDULE,
    TAG,
    TEXT,
    TIMEZONE,
    Rule,
    duration,
)
from everbell.domain.jobs.actions import Action, ExternalAction, NotifyAction
from everbell.domain.jobs.memory import MAX_MEMORY
from everbell.domain.jobs.policies import (
    LEFTOVERS,
    ON_DAY_OFF,
    Dst,
    Expect,
    Leftovers,
    Misfire,
    Needs,
    OnDayOff,
    OnFailure,
    Retry,
    Then,
)
from everbell.domain.machines.machines import RUN_ON, label_wanted
from everbell.domain.record import Record, RecordWithJson
from everbell.domain.rights.levels import Rights

LIMIT_NAME = re.compile(r"^[A-Za-z0-9._-]{1,64}$")
LIMIT = Rule("1 to 64 letters, digits, and . _ -", pattern=LIMIT_NAME.pattern)
MACHINES = Rule(
    "The machines that run it: a label such as `host=web1`, or `each`, or `each role=db`; empty ="
    " any",
    max_length=300,
    pattern="^" + RUN_ON.pattern.replace(r"\Z", "$"),
)


PERIOD_START = "start of period"
"""The name of one kind of pin."""


class Pin(Record, frozen=True):
    """An exception to a job's schedule, which keeps an edit from repeating or losing a run.

    A payroll runs on the 25th, or on the next working day. It has just run on 25 March when someone
    adds that day as a holiday. The new schedule alone, its *calendar*, would run it again on the
    26th. So ``domain.jobs.carry_over`` stores a pin that keeps this run on the 25th.
    """

    name: str = ""
    """Identifies the run across edits, such as ``2026-3-25``; "" = it has no name."""
    at_us: int | None = None
    """The slot that counts; None = the run doesn't happen."""
    calendar_us: int | None = None
    """The slot that the calendar gives, which ``at_us`` replaces; None = it gives none."""
    is_shared: bool = False
    """Whether ``calendar_us`` stays a slot, because another run of the schedule falls on it too."""

    @property
    def is_period_start(self) -> bool:
        """Whether the next period begins at ``at_us``, after an edit to another rhythm.

        The pin then replaces all slots of the calendar after that time, up to ``calendar_us``.
        """
        return self.name == PERIOD_START

    @property
    def names_occurrence(self) -> bool:
        """Whether ``name`` is that of an occurrence."""
        return bool(self.name) and not self.is_period_start


INTERNAL = ("then_rights", "pins", "first_day", "date_variables")
"""The fields of a definition that Everbell sets. No interface takes or shows them."""


class Definition(RecordWithJson, frozen=True):
    """Everything that users decide about a job.

    ``schedule`` None = runs only when started by hand or by another job. ``override`` is a schedule
    set by a user, which replaces ``schedule`` until it is cleared. ``exclude`` lists dates and
    times without slots. ``anchor_us`` is the start that intervals count from (default: creation).
    ``repeat`` False = only the first slot. ``timeout_s`` and ``retry`` None = the node's defaults
    for the action. ``max_running`` runs may be active before ``overlap`` decides. ``data`` is
    passed to the target unchanged. ``owner`` is the file that the job comes from; only that file
    can remove the job. ``check`` runs before planned runs: if there is nothing to do, the run is
    skipped. ``then`` lists jobs that follow. ``limits`` names concurrency limits shared with other
    jobs of the project. ``run_on`` selects machines, see ``domain.machines``. ``needs`` lists jobs
    that each slot waits for.

    The others are ``INTERNAL``. ``then_rights``: for names in ``then``, the rights of the user who
    decided what that follower receives. ``pins``: the slots that differ from the calendar.
    ``first_day``: the date of ``start_us`` (days since 1970) in an earlier time zone of the job,
    from which "every 2 weeks" still counts. ``date_variables``: those of ``EVERBELL_DATE`` and the
    like that the action or the check names.
    """

    JSON_FIELDS = ("data",)

    name: Annotated[str, NAME]
    action: Action
    description: Annotated[str, TEXT] = ""
    schedule: Annotated[str, SCHEDULE] | None = None
    override: Annotated[str, SCHEDULE] | None = None
    exclude: Annotated[tuple[Annotated[str, EXCLUSION], ...], EXCLUSIONS] = ()
    timezone: Annotated[str, TIMEZONE] = "UTC"
    start_us: int | None = None
    end_us: int | None = None
    anchor_us: int | None = None
    repeat: bool = True
    # The most by which slots are delayed, to spread the load.
    jitter_s: Annotated[float, duration(ge=0, le=DAY_S)] = 0.0
    dst: Dst = Dst()
    week_start: str = "monday"
    misfire: Misfire = Misfire()
    # What happens to a due slot while `max_running` runs are active.
    overlap: Literal["skip", "queue", "allow", "replace"] = "skip"
    max_running: Annotated[int, Rule(ge=1, le=1000)] = 1
    retry: Retry | None = None
    timeout_s: Annotated[float, duration(gt=0, le=31 * DAY_S)] | None = None
    on_failure: OnFailure = OnFailure()
    # Whether a run that may have started is repeated after its node has died.
    delivery: Literal["at_least_once", "at_most_once"] = "at_least_once"
    data: Any = None
    check: Action | None = None
    then: Annotated[tuple[Then, ...], Rule(max_length=16)] = ()
    limits: Annotated[tuple[Annotated[str, LIMIT], ...], Rule(max_length=8)] = ()
    tags: Annotated[tuple[Annotated[str, TAG], ...], Rule(max_length=32)] = ()
    owner: Annotated[str, OWNER] = ""
    run_on: Annotated[str, MACHINES] = ""
    start_by_url: Annotated[bool, Rule("Whether a POST to its `start_url` starts it")] = False
    start_url_number: Annotated[int, Rule("A higher one replaces that URL", ge=1, le=10**9)] = 1
    needs: Needs | None = None
    leftovers: Annotated[Leftovers | None, LEFTOVERS] = None
    on_day_off: Annotated[OnDayOff | None, ON_DAY_OFF] = None
    # By follower name. A follower receives this job's output, so it doesn't start if it takes more
    # rights than these. A name without an entry has no such limit.
    then_rights: dict[str, Rights] = {}
    expect: Expect | None = None
    pins: tuple[Pin, ...] = ()
    # Keeps "every 2 weeks" in the same weeks if a new time zone changes the date of `start_us`.
    first_day: int | None = None
    date_variables: tuple[str, ...] = ()
    max_memory: Annotated[str, MAX_MEMORY] | None = None

    @property
    def active_limit(self) -> int | None:
        """How many runs may be active at the same time; None = no limit."""
        action = self.action
        if isinstance(action, NotifyAction) and action.has_several_channels and not self.schedule:
            return None  # retries for one channel must not delay later messages to the others
        return None if self.overlap == "allow" else self.max_running

    @property
    def active_schedule(self) -> str | None:
        """The schedule in use: the override or the default; None = no schedule."""
        if self.run_on and self.on_each:
            return None
        return self.schedule if self.override is None else self.override

    @property
    def is_one_time(self) -> bool:
        """Whether the schedule has only one slot: it is a single time, or doesn't repeat."""
        schedule = self.schedule if self.override is None else self.override
        return schedule is not None and (not self.repeat or "@at" in schedule.split())

    @property
    def may_have_start_url(self) -> bool:
        """Whether a request with data can start one run of it."""
        return not (self.on_each or isinstance(self.action, ExternalAction | NotifyAction))

    @property
    def on_each(self) -> bool:
        """Whether the job runs on each machine; its copies, one for each machine, have slots."""
        return label_wanted(self.run_on) is not None


def needed_names(definition: Definition) -> tuple[str, ...]:
    """Return the names of the jobs that a job needs."""
    return () if definition.needs is None else definition.needs.jobs
