"""Several versions of a program, and other programs, share one database."""

from functools import partial

import pytest

from everbell import context, every
from everbell.core.health.health import Examiner
from everbell.domain.health.health import problems
from everbell.domain.job import US
from everbell.integrations.job import RunHandle
from everbell.integrations.sync import StoredJobs
from everbell.ports.store import JobFilter, Page
from everbell.usecases.jobs import jobs
from support.eventually import eventually

pytestmark = pytest.mark.slow


def where(*words):
    return [*words, context().node]


async def stored(app, name):
    return await jobs.find(app.services, app.actor, name)


async def becomes(app, name, is_right):
    async def check():
        return is_right(await stored(app, name))

    await eventually(check, within_s=60, poll_s=0.05)


async def test_a_run_waits_for_a_node_that_has_its_function(program):
    """The old version has other functions with the same names: partials, and no check."""
    old, other = program(), program("other")
    old.add(partial(where, "old"), name="tick")
    old.add(where, name="shared")

    def new_version(**settings):
        new = program(settings=settings)
        new.add(partial(where, "new"), every.second, name="invoices", overlap="allow")
        new.add(where, name="checked", args=("new",), check=lambda: True)
        return new

    async def queued():
        return [run for run in await web.jobs["invoices"].runs() if run.trigger != "manual"]

    web = new_version(**{"node.roles": ["api"]})
    async with old.running(), other.running(), web.running():
        handles = [await job.run_now() for job in web.jobs.values()]
        handles.append(RunHandle(web, (await eventually(queued, within_s=60, poll_s=0.05))[-1].key))
        assert await (await old.jobs["tick"].run_now()).result(60) == ["old", node_of(old)]

        async def needs_attention():
            now_us = web.services.clock.now_us()
            facts = await Examiner(web.services.store, now_us).facts(await stored(web, "checked"))
            overdue = problems(facts, now_us + 900 * US)
            return any("the code for" in problem.cause for problem in overdue)

        await eventually(needs_attention, within_s=60, poll_s=0.05)
        async with new_version().running() as new:
            for handle in handles:
                assert await handle.result(60) == ["new", node_of(new)]
                assert (await handle.run()).attempt == 1


def node_of(app):
    return app.node.engine.node_id


async def test_a_restarted_old_process_wins_only_while_its_version_lives(program):
    old, new = program(), program(settings={"node.lease": 2})
    for app, own, retry in ((old, "removed", 1), (new, "added", 2)):
        app.add(where, every.hour, name="both", retry=retry)
        app.add(where, every.hour, name=own)
    async with new.running():
        async with old.running():
            assert old.report.changed == ("both",)
            assert old.report.retired == ()
        await becomes(new, "removed", lambda job: not job.enabled)
        await becomes(new, "both", lambda job: job.definition.retry.max == 2)
        assert (await stored(new, "added")).version == 1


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


async def test_after_its_start_a_program_reads_only_its_schedules_and_retired_jobs(program):
    app = program()
    declared = [app.add(print, "@yearly", name=f"job{number}") for number in range(20)]
    async with app.running():
        await declared[0].schedules.set("own", "@yearly")
        stored = StoredJobs(app.services, app.name, app.project)
        listed = await app.services.store.list_jobs(JobFilter(with_parent=True), Page(limit=50))
        assert listed[0] == await stored.schedules()
        assert [job.definition.action.of for job in listed[0]] == ["job0"]
        assert await stored.retired_names() == []
        retired = await declared[1].stored()
        await stored.retire(retired)
        await jobs.set_enabled(app.services, app.actor, retired.id, enabled=True)
        assert await stored.retired_names() == ["job1"]
