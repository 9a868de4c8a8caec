"""A shop that has something for each page of Django's admin. A new route may need more.

No runner is connected: the seed stores what a runner would have stored.
Django's modules are imported inside functions, after Django has been set up.
"""

import asyncio
from datetime import timedelta

from django.core.management import call_command
from django.test import override_settings
from django.utils import timezone

from everbell.domain.times import US
from everbell.ports.output import OutputChunk
from support.contracts.making import end
from support.databases.failing import end_queued
from support.databases.owing import OWES_EACH, OWES_LATEST, STEP_US, record_slots

_COUNT = {"function": "support.shop.schedules.count_users"}
JOBS = {
    "archive": {**_COUNT, **OWES_EACH},
    "billing": {**_COUNT, **OWES_LATEST},
    "cleanup": {**_COUNT, **OWES_LATEST, "on_failure": {"park_after": 1}},
    "summary": {**_COUNT, **OWES_LATEST, "needs": ["archive"]},
}
"""The shop's `SCHEDULED_JOBS` after a deployment, which has removed `clear-sessions`.

The walk tries the first jobs of the list, so these sort first: `archive` has failed and is needed,
`billing` is held, and `cleanup` is parked.
"""


def seed(site):
    from everbell.django.client import connect
    from everbell.django.registry import ProjectJobs

    call_command("migrate", verbosity=0)
    with override_settings(SCHEDULED_JOBS=JOBS):
        asyncio.run(ProjectJobs().register())
    with connect("anna") as client:
        _past_runs(site, client)
        _tasks(site, client)
        _stopped_jobs(site, client)


def _in_store(change, *args, **options):
    from everbell.django.client import services

    async def run():
        async with services() as opened:
            return await change(opened.store, *args, **options)

    return asyncio.run(run())


def _past_runs(site, client):
    site.now_us += 3 * STEP_US
    pasts = {
        "archive": ("failed", "missed", "failed"),
        "cleanup": ("failed",),
        "count_users": ("succeeded", "failed", "succeeded"),
    }
    for name, states in pasts.items():
        _in_store(record_slots, client.jobs.get(name).id, site.now_us, *states)
    client.jobs.run("send_orders")
    _in_store(_end_with_long_output, site.now_us)


async def _end_with_long_output(store, now_us):
    [run] = await store.take_queued("n1", now_us, 1)
    output = b"sent an order\n" * 400
    await store.append_output([OutputChunk(run.key, run.attempt, 0, "out", now_us, output)])
    ended = end(run, started_us=now_us, finished_us=now_us, output_bytes=len(output))
    await store.finish([ended], now_us)


def _tasks(site, client):
    """Leave a task in each state: repaired, failed, done, running, being retried and waiting."""
    from support.shop import tasks

    def passed_on(result):
        from everbell.django.cancelling import GRACE_US, withdraw

        run_id = withdraw(result.id)  # stores its run, as a runner would
        site.now_us += GRACE_US + US
        return run_id

    repaired, retrying, *_ = [passed_on(tasks.fail_until_fixed.enqueue(n)) for n in range(1, 5)]
    _in_store(end_queued, site.now_us)
    client.runs.retry(repaired)
    passed_on(tasks.fail_until_fixed.enqueue(5))
    _in_store(end_queued, site.now_us, "succeeded")
    passed_on(tasks.fail_until_fixed.enqueue(6))
    client.jobs.run("count_async")
    _in_store(_start_queued, site.now_us)
    client.runs.retry(retrying)

    tasks.fail_until_fixed.enqueue(7)
    tasks.note.using(run_after=timezone.now() + timedelta(hours=5)).enqueue("has no job yet")


async def _start_queued(store, now_us):
    runs = await store.take_queued("n1", now_us, 10)
    await store.mark_running([(run, now_us) for run in runs])


def _stopped_jobs(site, client):
    client.jobs.change("report", {"override_times": "02:00"})
    client.jobs.disable("count-users-outside")
    client.jobs.hold("billing", reason="the bank is offline")
    client.jobs.run("billing")
    site.now_us += 3 * STEP_US
