"""What users do meanwhile: create, edit, switch, hold, trigger, cancel and delete jobs."""

import contextlib
import random
from collections.abc import Callable, Sequence
from typing import Any, Literal

import msgspec

from everbell.domain.errors import ConflictError, LimitError, NotFoundError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Needs, OnFailure, Retry, Then
from everbell.domain.runs.states import ACTIVE
from everbell.domain.times import US
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.shapes.job_draft import Draft
from everbell.testing.virtual import SimClock
from everbell.usecases import holds
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.projects import limits
from everbell.usecases.runs import runs, skipping
from everbell.usecases.runs.skipping import SkipRequest
from support.sim.history import LimitSet, Op
from support.sim.world import CHECK

SCHEDULES = (
    "@every 1s",
    "@every 2s",
    "@every 7s",
    "@every 20s",
    "@every 1m",
    "*/5 * * * * *",
    "*/10 * * * * *",
    "* * * * *",
    "*/2 * * * *",
    "30 1,2 * * *",
    "*/7 0-23 * * *",
    "0,30 * * * * *",
)
ZONES = ("UTC", "Europe/Stockholm", "America/New_York", "Australia/Lord_Howe", "Pacific/Chatham")


class Operator:
    """Uses the same use cases as the API, and records what was acknowledged."""

    def __init__(
        self,
        services: Services,
        cluster: Any,
        chance: random.Random,
        clock: SimClock,
        labels: Sequence[str] = (),
        *,
        needs: bool = False,
    ) -> None:
        self._has_needs = needs
        self._schedules: dict[str, dict[str, Any]] = {}
        self._labels = labels
        self._services = services
        self._cluster = cluster
        self._chance = chance
        self._clock = clock
        self._made = 0

    async def create(self, count: int) -> None:
        """Create jobs."""
        drafts = []
        for _ in range(count):
            self._made += 1
            definition = self._definition(f"job-{self._made}")
            drafts.append(
                Draft(definition=self._in_graph(definition) if self._has_needs else definition)
            )
        await jobs.create(self._services, LOCAL, drafts)

    async def act(self) -> None:
        """Do one random thing. It may fail because of another operation."""
        deeds: list[Callable[[], Any]] = [
            self._edit, self._edit_schedule, self._switch, self._switch, self._hold, self._release,
            self._trigger, self._cancel, self._cancel, self._resolve, self._delete,
            self._limit, self._skip,
        ]  # fmt: skip
        try:
            await self._chance.choice(deeds)()
        except NotFoundError, ConflictError, LimitError:
            return

    async def repair(self) -> None:
        """Retry a run that failed, with or without those that gave up waiting for it."""
        where = RunFilter(states=("failed", "timed_out", "lost"), to_us=self._clock.now_us())
        if found := await self._services.store.list_runs(where, 10):
            retry = self._chance.choice((runs.retry, runs.retry_downstream))
            with contextlib.suppress(NotFoundError, ConflictError):
                await retry(self._services, LOCAL, self._chance.choice(found).id)

    async def drain(self, name: str) -> bool:
        """Drain a node; return False if no node with this name has joined yet."""
        try:
            await nodes.drain(self._services, LOCAL, name)
        except NotFoundError:
            return False
        return True

    async def undrain(self, name: str) -> None:
        """End the drain of a node."""
        with contextlib.suppress(NotFoundError):
            await nodes.resume(self._services, LOCAL, name)

    async def release_all(self) -> None:
        """Release all holds and enable all jobs."""
        for hold in await holds.list_all(self._services, LOCAL):
            await self._release_one(hold.id, hold.scope, hold.target_id)
        for job in await self._jobs():
            if not job.enabled:
                await self._set_enabled(job, enabled=True)

    async def resolve_all(self) -> None:
        """Resume parked jobs."""
        for job in await self._jobs():
            if job.parked:
                await jobs.resolve(self._services, LOCAL, job.id)

    async def unschedule_all(self) -> None:
        """Remove all schedules, so that unfinished runs can end."""
        # Jobs in a graph must have one.
        schedule = "0 0 0 1 1 * 2090" if self._has_needs else None
        for job in await self._jobs():
            await jobs.change(
                self._services, LOCAL, job.id, lambda old: self._draft(old, schedule=schedule)
            )

    def _definition(self, name: str) -> Definition:
        chance = self._chance
        at_most_once = chance.random() < 0.25
        definition = Definition(
            name=name,
            action=chance.choice(
                (HttpAction(url="http://sim.example/x"), CommandAction(argv=("true",)))
            ),
            schedule=chance.choice(SCHEDULES),
            timezone=chance.choice(ZONES),
            jitter_s=chance.choice([0.0, 0.0, 0.0, 3.0]),
            misfire=Misfire(
                policy=chance.choice(["skip", "latest", "all"]),
                window_s=chance.choice([5.0, 60.0, 3600.0]),
                max_catch_up=chance.choice([1, 5, 100]),
            ),
            overlap=chance.choice(["skip", "queue", "allow", "replace"]),
            max_running=chance.choice([1, 1, 2]),
            retry=chance.choice(
                [None, Retry(max=2, delay_s=1.0), Retry(max=5, delay_s=3.0, jitter=0.5)]
            ),
            timeout_s=chance.choice([None, 0.5, 10.0]),
            on_failure=OnFailure(park_after=chance.choice([0, 0, 3])),
            delivery="at_most_once" if at_most_once else "at_least_once",
            check=CHECK if chance.random() < 0.2 else None,
            then=self._then(),
            limits=chance.choice([(), (), (), ("a",), ("b",), ("a", "b")]),
        )
        if self._labels and chance.random() < 0.7:
            bound = {"action": CommandAction(argv=("true",)), "run_on": chance.choice(self._labels)}
            return msgspec.structs.replace(definition, **bound)
        return definition

    def _in_graph(self, definition: Definition) -> Definition:
        """Let most jobs need some that were created before, often with the same schedule."""
        chance = self._chance
        earlier = list(self._schedules)
        times = {name: getattr(definition, name) for name in ("schedule", "timezone", "jitter_s")}
        # Most jobs must run often, have time to wait, and succeed, or few graphs get to their end.
        if chance.random() < 0.9:
            times |= {"schedule": chance.choice(("@every 20s", "0,30 * * * * *")), "jitter_s": 0.0}
        if chance.random() < 0.9:
            retry = Retry(max=2, delay_s=0.5)
            definition = msgspec.structs.replace(
                definition, timeout_s=None, limits=(), retry=retry, delivery="at_least_once"
            )
        needs = None
        if earlier and chance.random() < 0.7:
            names = chance.sample(earlier, min(chance.choice([1, 1, 2, 3]), len(earlier)))
            needs = Needs(jobs=tuple(names), wait_s=chance.choice([3.0, 120.0, 120.0, 120.0]))
            times = self._schedules[names[0]] if chance.random() < 0.7 else times
        self._schedules[definition.name] = times
        return msgspec.structs.replace(definition, needs=needs, **times)

    def _then(self) -> tuple[Then, ...]:
        """Choose followers among the jobs created before, so that there are no cycles."""
        chance = self._chance
        before = self._made - 1
        drawn = [
            Then(
                job=f"job-{chance.randrange(before) + 1}",
                on=chance.choice(["success", "failure", "always"]),
                delay_s=chance.choice([0.0, 0.0, 3.0, 40.0]),
            )
            for _ in range(chance.choice([0, 0, 0, 1, 2]) if before > 0 else 0)
        ]
        return tuple({(link.job, link.on): link for link in drawn}.values())

    def _draft(self, job: Job, **changes: Any) -> Draft:
        return Draft(
            definition=msgspec.structs.replace(job.definition, **changes), enabled=job.enabled
        )

    async def _jobs(self) -> list[Job]:
        found, _ = await self._services.store.list_jobs(JobFilter(), Page(limit=1000))
        return found

    async def _pick(self) -> Job:
        found = await self._jobs()
        if not found:
            await self.create(1)
            found = await self._jobs()
        return self._chance.choice(found)

    def _now(self) -> int:
        return round(self._clock.monotonic() * US)

    def _log(
        self,
        asked_us: int,
        kind: str,
        scope: Literal["all", "project", "job"] = "job",
        target: int = 0,
    ) -> None:
        self._cluster.history.events.append(
            Op(
                asked_us=asked_us,
                acked_us=self._now(),
                wall_us=self._clock.now_us(),
                kind=kind,
                scope=scope,
                target=target,
            )
        )

    async def _edit(self) -> None:
        job = await self._pick()
        fresh = self._definition("x")
        changes = {"overlap": fresh.overlap, "misfire": fresh.misfire, "retry": fresh.retry}
        await jobs.change(self._services, LOCAL, job.id, lambda old: self._draft(old, **changes))

    async def _edit_schedule(self) -> None:
        job = await self._pick()
        fresh = self._definition("x")
        changes = {"schedule": fresh.schedule, "timezone": fresh.timezone}
        await jobs.change(self._services, LOCAL, job.id, lambda old: self._draft(old, **changes))

    async def _switch(self) -> None:
        job = await self._pick()
        await self._set_enabled(job, enabled=not job.enabled)

    async def _set_enabled(self, job: Job, *, enabled: bool) -> None:
        asked = self._now()
        await jobs.set_enabled(self._services, LOCAL, job.id, enabled)
        self._log(asked, "enable" if enabled else "disable", "job", job.id)

    async def _hold(self) -> None:
        job = await self._pick()
        scope: Literal["all", "project", "job"] = self._chance.choice(
            ("all", "project", "job", "job", "job")
        )
        await self._hold_scope(
            scope, {"all": None, "project": job.project_id, "job": job.id}[scope]
        )

    async def _hold_scope(
        self, scope: Literal["all", "project", "job"], target: int | None
    ) -> None:
        asked = self._now()
        hold = await holds.add(self._services, LOCAL, scope, target)
        self._log(asked, "hold", scope, hold.target_id)

    async def _release(self) -> None:
        found = await holds.list_all(self._services, LOCAL)
        if found:
            hold = self._chance.choice(found)
            await self._release_one(hold.id, hold.scope, hold.target_id)
            if self._chance.random() < 0.5:
                # Possibly before any node has processed the release.
                await self._hold_scope(hold.scope, hold.target_id or None)

    async def _release_one(
        self, hold_id: int, scope: Literal["all", "project", "job"], target: int
    ) -> None:
        choice: Literal["once", "each", "skip"] = self._chance.choice(("once", "each", "skip"))
        asked = self._now()
        await holds.release(self._services, LOCAL, hold_id, choice)
        self._log(asked, "release", scope, target)

    async def _trigger(self) -> None:
        await runs.trigger(self._services, await self._pick())

    async def _cancel(self) -> None:
        where = RunFilter(states=("queued", *sorted(ACTIVE)))
        found = await self._services.store.list_runs(where, 100)
        if found:
            await runs.cancel(self._services, LOCAL, self._chance.choice(found).id)

    async def _skip(self) -> None:
        instead = self._chance.random() < 0.5
        job = await self._pick()
        await skipping.skip(self._services, LOCAL, job, SkipRequest(instead=instead))

    async def _resolve(self) -> None:
        await jobs.resolve(self._services, LOCAL, (await self._pick()).id)

    async def _limit(self) -> None:
        name = self._chance.choice("ab")
        most = self._chance.choice([1, 2, 3])
        event = LimitSet(at_us=self._now(), name=name, most=most)
        self._cluster.history.events.append(event)
        await limits.put(self._services, LOCAL, name, most)

    async def _delete(self) -> None:
        job = await self._pick()
        asked = self._now()
        await jobs.delete(self._services, LOCAL, job.id)
        self._log(asked, "delete", "job", job.id)
        await self.create(1)
