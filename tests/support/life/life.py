"""One life: a plan of steps from a seed, played against real nodes."""

import heapq
import itertools
import random
from typing import NamedTuple

from everbell.bootstrap import node_start
from support.callers.asgi import AsgiClient
from support.life import alert_edits, faults, operations
from support.life.checker import check
from support.life.checker.calendar import calendar_of, occurrences
from support.life.checker.health import REPORTED
from support.life.checker.record import DAY, NEVER, UNFINISHED, Record, Violation
from support.life.checker.rights import level_of
from support.life.fields import AGENTS, PROJECT
from support.life.observer import Observer, noting_store
from support.life.plan import PLACES, Plan
from support.life.step import Step
from support.life.targets import ALERT_URL
from support.life.users import Client
from support.life.world import AlertCheckErrors, LifeWorld, Loop

CROSSING = (126, 110, 64, 48, 32, 8)
"""Seconds before a look at which time stops: enough for two checks of health and their messages."""
LONGEST_S = 75 * DAY
"""No step is taken later than this."""
CALM_S = 7
"""No request is sent this close before a slot; other simulations have those races."""


class Result(NamedTuple):
    """``used``: the routes, fields and faults that succeeded. ``story``: what was done."""

    violations: list[Violation]
    story: list[tuple[float, int, str]]
    used: set[str]
    record: Record


def live(plan: Plan) -> Result:
    """Play a plan, and judge it."""
    loop = Loop(plan.seed)
    try:
        life = loop.run_until_complete(_play(plan))
    finally:
        loop.close()
    return Result(check(life.record), life.story, life.world.used, life.record)


async def _play(plan):
    life = PlayedLife(plan)
    errors = AlertCheckErrors(life.world)
    node_start.log.addHandler(errors)
    try:
        await life.begin()
        for planned in plan.steps:
            if life.world.now() < plan.begin + LONGEST_S:
                await life.take(planned)
        # The tour repeats what was refused, so that a new operation can't make it miss another.
        for planned in plan.steps * 3 if plan.pace.name == "everything" else ():
            if planned.operation and planned.operation.name not in life.world.used:
                await life.take(planned._replace(number=len(life.story) + len(plan.steps)))
        await life.advance_to(life.world.now() + plan.pace.tail_s)
        await life.advance_to(life.look_after(REPORTED) + 1)
        life.record.end = life.world.now()
    finally:
        node_start.log.removeHandler(errors)
        await life.world.close()
    return life


class PlayedLife:
    """``places``: the ids of the jobs that steps aim at. ``agenda``: what happens at a time."""

    def __init__(self, plan):
        self.plan = plan
        self.record = Record()
        written = {}
        self.world = LifeWorld(
            plan.seed, self.record, *noting_store(written), plan.begin, plan.history_days
        )
        self.root = Client(self.world, "root", "admin")
        self.observer = Observer(self.world, self.root, written)
        self.users = []
        self.places = [0] * PLACES
        self.story = []
        self.agenda = []
        self._numbers = itertools.count()
        self._looks = []
        self._states = {}
        self._slots = {}
        self._planned = {}

    async def begin(self):
        """Start the nodes, with alerts, the users, and another project that has its own texts."""
        world = self.world
        root = self.root
        for number in range(self.plan.nodes):
            await world.start_node(f"n{number}")
        local = AsgiClient(world.front().app, local=True)
        key = (await local.post("/credentials", {"name": "root", "scopes": ["admin"]})).data
        root.key = (key["api_key"], key["api_secret"])
        step = Step(self, random.Random(self.plan.seed), 0, 0, root)
        await root.api("POST", "/projects", {"name": PROJECT})
        await operations.set_secret(step, "PUT /secrets/{id}")
        alert = {"kind": "notify", "to": [ALERT_URL], "per_hour": 3600}
        other = {"kind": "http", "url": f"https://x.example/{step.marker(project='default')}"}
        jobs = [
            {"name": "ops", "project": PROJECT, "action": alert},
            {"name": "x", "action": other},
        ]
        await root.api("POST", "/jobs", jobs)
        await alert_edits.begin(self)
        for role, project, is_person in self.plan.users:
            await operations.admit(
                step, role, project, "POST /people" if is_person else "POST /credentials"
            )
        for name in AGENTS[: self.plan.agents]:
            await faults.add_agent(step, "POST /agents", name)
        await self.observe(root.user)

    def jobs(self):
        found = (self.record.jobs.get(key) for key in self.places)
        return [job for job in found if job is not None and job.deleted == NEVER]

    # --- steps -----------------------------------------------------------------------------------

    async def take(self, planned):
        chance = random.Random(f"{self.plan.seed}/{planned.number}")
        await self.advance_to(self._moment(chance, planned))
        if planned.operation is None:
            return
        await self.calm()
        users = [user for user in self.users if not user.is_removed]
        is_limited = users and chance.random() < planned.limited
        client = chance.choice(users) if is_limited else self.root
        place = planned.place
        # Users mostly try what they may do, and on jobs that feed others.
        own = [job.id for job in self.jobs() if self._level(job) <= client.user.level]
        own = [key for key in own if self.record.jobs[key].body["then"]] or own
        if is_limited and own and self.places[place] not in own and chance.random() < 0.7:
            place = self.places.index(chance.choice(own))
        step = Step(self, chance, planned.number, place, client)
        await step.perform(planned.operation)
        if step.has_edited and chance.random() < self.plan.pace.tries:
            await step.prepare(operations.try_out, "")

    def _level(self, job):
        """Return the highest level among a job and those that follow it."""
        reached = [job]
        for member in reached:
            names = {then["job"] for then in member.body["then"]}
            reached += [
                job for job in self.jobs() if job.body["name"] in names and job not in reached
            ]
        return max(
            level_of(member.body[name]) for member in reached for name in ("action", "check")
        )

    def _moment(self, chance, planned):
        """Return when a step is taken: soon, around a slot of its job, or at any time."""
        now = self.world.now()
        pace = self.plan.pace
        share = chance.random()
        offset = chance.choice(pace.offsets)
        soon = now + chance.choice([1, 3, 20])
        later = now + chance.random() * chance.choice(pace.durations)
        if share < pace.soon or planned.number <= PLACES:
            return soon
        job = self.record.jobs.get(self.places[planned.place])
        calendar = job and calendar_of(job.body | {"run_on": ""})
        if share > 0.85 or not calendar:
            return later
        slots = occurrences(calendar, now - offset, now - offset + pace.patience_s).values()
        moments = (at + offset for at in slots if now < at + offset < now + pace.patience_s)
        return min(moments, default=later)

    def later(self, seconds, work):
        """Await ``work()`` after a time."""
        heapq.heappush(self.agenda, (self.world.now() + seconds, next(self._numbers), work))

    async def calm(self):
        while near := [at for at in self._slots.values() if 0 <= at - self.world.now() < CALM_S]:
            await self._pass(max(near) + 1.5)

    # --- time ------------------------------------------------------------------------------------

    async def advance_to(self, end):
        while self.agenda and self.agenda[0][0] <= end:
            at, _, work = heapq.heappop(self.agenda)
            await self._pass(at)
            await self.calm()
            await work()
        await self._pass(end)

    async def _pass(self, end):
        world = self.world
        while world.now() < end - 0.002:
            pause, is_look = self._looks[0] if self._looks else (NEVER, False)
            await world.advance(min(end, pause))
            await self.observe()
            if world.now() >= pause - 0.002:
                self._looks.remove((pause, is_look))
                if is_look:
                    await self.observer.look(world.chance)

    def look_after(self, seconds):
        """Read the views after a time, or at a look that is planned for shortly after it."""
        at = self.world.now() + seconds + 5
        at += (17 - at) % 20  # between the slots of intervals
        if known := [
            look_at for look_at, is_look in self._looks if is_look and at <= look_at <= at + 60
        ]:
            return known[0]
        self._looks = sorted(
            [*self._looks, (at, True), *((at - lead_s, False) for lead_s in CROSSING)]
        )
        return at

    async def observe(self, user=None, choice=""):
        """Write the record, stop at the slots that the checker expects, and plan looks."""
        changed = await self.observer.observe(user, choice)
        now = self.world.now()
        for job, row in changed:
            action = job.body["action"]
            if row.last.state in UNFINISHED and action["kind"] == "external":
                self.world.stop_at(row.slot + action["grace"])
                self.world.stop_at(now + min(action["grace"], 60))
            if row.last.state == "running" and row.last.at == now:
                self.later(DAY - REPORTED, lambda run=row: self._look_if_running(run))
            if row.last.state not in UNFINISHED:
                self._on_state(job, "end", row.last.state)
        for job in self.record.jobs.values():
            if self._planned.get(job.id) != len(job.versions) or self._slots[job.id] < now - 2:
                self._plan_slot(job, now)
        return changed

    async def _look_if_running(self, row):
        if row.last.state == "running":
            self.look_after(REPORTED + 130)

    def _on_state(self, job, what, state):
        """Plan a look when a job begins to do something else, and now and then if it continues."""
        before, count = self._states.get((job.id, what), (None, 0))
        self._states[job.id, what] = (state, count := count + 1 if state == before else 0)
        is_usual = state in {"succeeded", 0} and before in {None, state}
        if count % 25 == 0 and not is_usual and job.body["action"]["kind"] != "notify":
            self.look_after(REPORTED)

    def _plan_slot(self, job, now):
        if self._slots.get(job.id, NEVER) < now:
            rows = [run for run in job.rows.values() if run.closed > now - 4]
            self._on_state(
                job, "slot", min(sum(run.closed > now for run in rows), 3) if rows else None
            )
        # An occurrence may stay at the time that an earlier version gave it.
        periods = [
            period
            for period in job.periods()
            if period[1] > now - 64 * DAY and job.deleted == NEVER
        ]
        calendars = {calendar_of(body) for _, _, body in periods} - {None}
        latest = calendar_of(job.body)
        slots = (
            at
            for calendar in calendars
            if latest and calendar.days == latest.days
            for begin in [max(now, calendar.start)]
            for at in occurrences(
                calendar, begin, begin + (100 * DAY if calendar.times else 600)
            ).values()
        )
        self._planned[job.id] = len(job.versions)
        again = now + (self.plan.pace.durations[-1] if latest else NEVER)
        self._slots[job.id] = min((at for at in slots if at > now), default=again)
        self.world.stop_at(self._slots[job.id])
        self.world.stop_at(self._slots[job.id] + 2.1)

    def tell(self, number, text):
        self.story.append((self.world.now(), number, text))
