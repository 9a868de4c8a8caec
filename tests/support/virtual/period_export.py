"""A callback with ``${run.previous_slot}`` on a small cluster, and what a person does with it."""

import dataclasses
from urllib.parse import parse_qs, urlsplit

from msgspec.structs import replace

from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire
from everbell.domain.times import US
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.history import versions
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.engine_bench import BASE_US, passes

URL = "https://shop.example/export?from=${run.previous_slot:unix}&to=${run.slot:unix}"
STEPS = (2, 5, 12, 20, 30, 60)


class Export:
    """A job with periods. Times are seconds from the cluster's start, which is a whole minute."""

    def __init__(self, small):
        self.small = small
        self.warnings = []
        self.services = dataclasses.replace(
            small.services, warn=lambda text: self.warnings.append(str(text))
        )
        self.active_hold = None

    async def create(self, step):
        await self.wait_until(0.5)
        draft = self._draft(step)
        [self.job] = await jobs.create(self.small.services, LOCAL, [draft])
        return self

    async def edit(self, step):
        draft = self._draft(step)
        self.job = await jobs.change(self.small.services, LOCAL, self.job.id, lambda _: draft)

    def _draft(self, step):
        seconds = ",".join(map(str, range(0, 60, step)))
        definition = Definition(name="export", action=HttpAction(url=URL, template=True))
        policies = {"misfire": Misfire(policy="all"), "overlap": "queue"}
        return Draft(definition=replace(definition, schedule=f"{seconds} * * * * *", **policies))

    def respond(self, outcome):
        self.small.script["export", "check"] = [(0, outcome)]

    async def wait_until(self, second):
        await passes(second - (self.small.clock.now_us() - BASE_US) / US)

    async def backfill(self, first, last, **options):
        request = BackfillRequest(
            from_us=BASE_US + first * US, to_us=BASE_US + last * US, **options
        )
        job = await self.small.store.get_job(self.job.id)
        self.warnings.clear()
        await backfill(self.services, LOCAL, job, request)
        await passes(10)
        return " ".join(self.warnings)

    async def retry(self, run):
        self.warnings.clear()
        await runs.retry(self.services, LOCAL, run.id)
        await passes(1)
        return " ".join(self.warnings)

    async def undo(self):
        job = await self.small.store.get_job(self.job.id)
        self.job = await versions.undo(self.services, LOCAL, job, job.version)

    async def hold(self):
        self.active_hold = await holds.add(self.services, LOCAL, "job", self.job.id)

    async def release(self, choice):
        await holds.release(self.services, LOCAL, self.active_hold.id, choice)
        self.active_hold = None
        await passes(5)

    async def retry_failed(self):
        await self.small.retry_failed()
        await passes(30)

    def take_periods(self, until):
        """Return the periods up to a time that were sent since the last call."""
        periods = [period_of(work) for work in self.small.given]
        self.small.given.clear()
        return sorted(period for period in periods if period[1] <= until)


def period_of(work):
    """Return the first and the last second that a receiver got with an attempt."""
    query = parse_qs(urlsplit(work.action.url).query)
    return tuple(int(query[name][0]) - BASE_US // US for name in ("from", "to"))


def pieces(first, last, step):
    return [(start, start + step) for start in range(first, last, step)]
