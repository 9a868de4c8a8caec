"""What a seed decides before a life begins: its pace, its users, and its steps."""

import random
from typing import NamedTuple

from support.life import alert_edits, faults, operations  # noqa: F401  (they declare operations)
from support.life.checker.record import DAY
from support.life.fields import ACTIONS, FIELDS, PROJECT
from support.life.step import OPERATIONS, Operation

PLACES = 4
TOUR = 0
"""The seed that has everything."""
YEAR_2027 = 1_798_761_600


class Pace(NamedTuple):
    """How fast a life passes.

    ``soon``: the share of steps that follow within seconds. ``offsets``: from a slot to a step,
    which waits for at most ``patience_s``. ``durations``: of faults, holds and pauses.
    ``limited``: the share of steps by users with fewer rights. ``looks``: of those with a look.
    ``tries``: of the edits after which all jobs are run.
    ``operations``, ``fields``: those that meet each other at this pace; each seed favours them.
    """

    name: str
    steps: int
    soon: float
    offsets: tuple[float, ...]
    patience_s: float
    durations: tuple[int, ...]
    intervals: tuple[str | None, ...]
    tail_s: float
    limited: float
    looks: float
    tries: float
    operations: str
    fields: str


_MONTHS = Pace(
    name="months",
    steps=50,
    soon=0.45,
    offsets=(-DAY, -3600, -60, 20, 420, 3600),
    patience_s=20 * DAY,
    durations=(420, 3600, 30 * 3600, 4 * DAY),
    intervals=(),
    tail_s=35 * DAY,
    limited=0.1,
    looks=0.4,
    tries=0,
    operations="fail hang run run_later cancel hold plan_hold outage lose_agent",
    fields="overlap needs delivery run_on",
)
PACES = (
    _MONTHS,
    _MONTHS._replace(
        name="calendars",
        patience_s=32 * DAY,
        looks=0.1,
        operations="edit restore disable hold skip",
        fields="exclude exclude on_day_off",
    ),
    _MONTHS._replace(
        name="hours",
        steps=40,
        soon=0.3,
        offsets=(-10, 3, 20),
        patience_s=600,
        durations=(75, 420, 800, 1800),
        intervals=("* * * * *", "*/2 * * * *", "*/5 * * * *", "*/10 * * * *", None),
        tail_s=900,
        operations=f"{_MONTHS.operations} edit_quiet_hours break_secret limit_recipients",
        fields="overlap run_on",
    ),
    Pace(
        name="requests",
        steps=120,
        soon=0.95,
        offsets=(20,),
        patience_s=0,
        durations=(5, 30, 300, 3 * 3600),
        intervals=(None, None, None, "0 9 * * *"),
        tail_s=60,
        limited=0.65,
        looks=0.01,
        tries=0.7,
        operations="edit change_kind restore change_role change_role",
        fields="action then expect expect start_by_url check",
    ),
)


class Planned(NamedTuple):
    """A step. ``operation`` None = it was dropped, and only its time passes."""

    number: int
    operation: Operation | None
    place: int
    limited: float


class Plan(NamedTuple):
    """``users``: the role and the project of each, and whether it is a person."""

    seed: int
    pace: Pace
    begin: int
    nodes: int
    agents: int
    history_days: float
    users: list[tuple[str, str | None, bool]]
    fields: list[str]
    kinds: list[str]
    steps: list[Planned]

    def only(self, numbers) -> Plan:
        """Return the plan without all other steps."""
        steps = [
            step if step.number in numbers else step._replace(operation=None) for step in self.steps
        ]
        return self._replace(steps=steps[: max(numbers, default=0)])


def draw(seed: int) -> Plan:
    """Return the plan of a seed. It has a random part of the operations, fields and kinds."""
    if seed == TOUR:
        return _tour()
    chance = random.Random(f"{seed}/plan")
    pace = PACES[seed % len(PACES)]

    def third(values):
        return [value for value in values if chance.random() < 1 / 3]

    def favoured(names):
        return [name for name in names.split() if chance.random() < 0.9] * 3

    chosen = [OPERATIONS[name] for name in ("edit", *third(OPERATIONS), *favoured(pace.operations))]
    fields = ["action", *third(FIELDS), *favoured(pace.fields) * 2]
    steps = [Planned(place + 1, OPERATIONS["create"], place, 0) for place in range(PLACES)]
    for number in range(PLACES + 1, pace.steps + 1):
        [drawn] = chance.choices(chosen, [operation.weight for operation in chosen])
        place = steps[-1].place if chance.random() < 0.6 else chance.randrange(PLACES)
        steps.append(Planned(number, drawn, place, pace.limited))
    users = [("operator", None, chance.random() < 0.3)]
    users += [("developer", PROJECT, False)] * (chance.random() < 0.5)
    return Plan(
        seed=seed,
        pace=pace,
        begin=YEAR_2027 + chance.randrange(365) * DAY + 8 * 3600 + 10,
        nodes=chance.choice([1, 1, 1, 2]),
        agents=chance.choice([1, 2]) if "run_on" in fields else 0,
        history_days=chance.choice([30, 30, 3]),
        users=users,
        fields=fields,
        kinds=["http", "http", "http", "command", *third(ACTIONS)],
        steps=steps,
    )


def _tour() -> Plan:
    """Return the plan that tries every operation, field and kind several times."""
    pace = PACES[-1]._replace(
        name="everything",
        durations=(5, 30, 300),
        intervals=("*/5 * * * *", "0 9 * * *", "0 9 * * *"),
        limited=0.15,
        tries=0.1,
    )
    chance = random.Random("tour")
    plan = draw(len(PACES))
    chosen = [
        operation
        for operation in OPERATIONS.values()
        for _ in range(2 + min(len(operation.routes), 4))
    ]
    chosen += [OPERATIONS["edit"]] * 40 + [OPERATIONS["replace"]] * 10
    chance.shuffle(chosen)
    steps = [
        Planned(number, operation, chance.randrange(PLACES), pace.limited)
        for number, operation in enumerate(chosen, PLACES + 1)
    ]
    return plan._replace(
        seed=TOUR,
        pace=pace,
        nodes=2,
        agents=2,
        users=[("operator", None, True), ("developer", PROJECT, False)],
        fields=list(FIELDS),
        kinds=list(ACTIONS),
        steps=[*plan.steps[:PLACES], *steps],
    )
