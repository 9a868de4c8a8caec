"""Several versions of a program, and other programs, share one database.

Each `program()` is a process of the program `shop`, on the real clock. Its *version* is the set of
jobs that it declares. A process stores its jobs when it starts. A job that has left the code is
*retired* (disabled), but only when no live node declares it.
"""

from functools import partial

import pytest

from everbell import context, every
from everbell.core.health.health import Examiner
from everbell.domain.health.health import problems
from everbell.domain.times import US
from everbell.integrations.job import RunHandle
from everbell.integrations.sync import StoredJobs
from everbell.ports.store import JobFilter, Page
from everbell.usecases.jobs import jobs
from support.eventually import eventually

pytestmark = pytest.mark.slow


def where(*words):
    """A job's function. It returns its arguments, and the id of the node that runs it."""
    return [*words, context().node]


def node_of(app):
    return app.node.engine.node_id


async def stored(app, name):
    return await jobs.find(app.services, app.actor, name)


async def wait_until_job(app, name, condition):
    async def check():
        return condition(await stored(app, name))

    await eventually(check, within_s=60, poll_s=0.05)


def old_version(program):
    app = program()
    app.add(partial(where, "old"), name="tick")
    app.add(where, name="shared")
    return app


def new_version(program, settings=()):
    """The old version has functions of the same names, but another partial, and no check."""
    app = program(settings=settings)
    app.add(partial(where, "new"), every.second, name="invoices", overlap="allow")
    app.add(where, name="checked", args=("new",), check=lambda: True)
    return app


async def first_scheduled_run(job):
    """Wait until the job's schedule has made a run, and return the handle of that run."""

    async def scheduled_runs():
        return [run for run in await job.runs() if run.trigger != "manual"]

    *_, oldest = await eventually(scheduled_runs, within_s=60, poll_s=0.05)
    return RunHandle(job.app, oldest.key)


async def is_missing_code_reported(app, name):
    """Return whether the job's health would blame missing code after 15 more minutes."""
    now_us = app.services.clock.now_us()
    facts = await Examiner(app.services.store, now_us).facts(await stored(app, name))
    causes = [problem.cause for problem in problems(facts, now_us + 900 * US)]
    return any("the code for" in cause for cause in causes)


async def test_a_run_waits_for_a_node_that_has_its_function(program):
    # The only workers are the old version and an unrelated program. The new version is only an API.
    old_worker = old_version(program)
    unrelated_worker = program("other")
    api = new_version(program, {"node.roles": ["api"]})
    async with old_worker.running(), unrelated_worker.running(), api.running():
        # Three runs of the new jobs wait: two manual ones, and a scheduled one.
        waiting_runs = [
            await api.jobs["invoices"].run_now(),
            await api.jobs["checked"].run_now(),
            await first_scheduled_run(api.jobs["invoices"]),
        ]

        # The old worker still runs its own job.
        tick = await old_worker.jobs["tick"].run_now()
        assert await tick.result(60) == ["old", node_of(old_worker)]

        # The health check says why the new job waits.
        await eventually(lambda: is_missing_code_reported(api, "checked"), within_s=60, poll_s=0.05)

        # A worker of the new version starts, and makes the first attempt of each waiting run.
        async with new_version(program).running() as new_worker:
            for handle in waiting_runs:
                assert await handle.result(60) == ["new", node_of(new_worker)]
                run = await handle.run()
                assert run.attempt == 1


async def test_the_new_version_undoes_what_an_old_process_stored_once_that_has_stopped(program):
    old = program()
    old.add(where, every.hour, name="both", retry=1)
    old.add(where, every.hour, name="only old")
    new = program(settings={"node.lease": 2})
    new.add(where, every.hour, name="both", retry=2)
    new.add(where, every.hour, name="only new")

    async with new.running():
        # An old process restarts. It overwrites the common job, but retires nothing.
        async with old.running():
            assert old.report.changed == ("both",)
            assert old.report.retired == ()

        # When it has stopped, the new process retires the old job, and restores the common one.
        await wait_until_job(new, "only old", lambda job: not job.enabled)
        await wait_until_job(new, "both", lambda job: job.definition.retry.max == 2)

        # The new version's own job was never changed.
        only_new = await stored(new, "only new")
        assert only_new.version == 1


async def test_a_job_that_a_starting_node_has_just_stored_is_not_retired(program):
    long_lease = {"node.lease": 300}  # a job counts as just stored for the duration of a lease
    old = program(settings=long_lease)
    restarted = program(settings=long_lease)
    new = program()
    new.add(where, every.hour, name="added")

    async with old.running():
        # This leaves the job without a node that declares it, as before a node's first heartbeat.
        async with new.running():
            assert (await stored(new, "added")).enabled

        async with restarted.running():
            assert restarted.report.retired == ()
            assert (await stored(restarted, "added")).enabled


async def test_the_searches_for_schedules_and_retired_jobs_return_no_other_jobs(program):
    app = program()
    declared = [app.add(print, "@yearly", name=f"job{number}") for number in range(20)]
    async with app.running():
        # Of 20 jobs, job0 gets an added schedule. That is a stored job whose parent is job0.
        await declared[0].schedules.set("own", "@yearly")
        stored_jobs = StoredJobs(app.services, app.name, app.project)
        has_parent = JobFilter(with_parent=True)
        with_parent, _ = await app.services.store.list_jobs(has_parent, Page(limit=50))
        parents = [job.definition.action.of for job in with_parent]
        assert await stored_jobs.schedules() == with_parent
        assert parents == ["job0"]
        assert await stored_jobs.retired_names() == []

        # job1 is retired. It is found even after an operator has enabled it again.
        job1 = await declared[1].stored()
        await stored_jobs.retire(job1)
        await jobs.set_enabled(app.services, app.actor, job1.id, enabled=True)
        assert await stored_jobs.retired_names() == ["job1"]
