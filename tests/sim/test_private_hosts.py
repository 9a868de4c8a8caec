"""A job whose address a project's own key has chosen reaches only that project's private hosts.

`team` is such a key, of the project `shop`. The receivers are on loopback, and every name leads
there. So a job with the name `app` is saved without an error, and only the node can refuse it.
"""

import asyncio
import dataclasses
import ipaddress
import socket
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from everbell.bootstrap.watches.own_problems import OwnAlerts
from everbell.domain.errors import ForbiddenError
from everbell.domain.health.server import ServerProblem
from everbell.domain.jobs.actions import HttpAction, NotifyAction, OAuth
from everbell.domain.jobs.definition import Definition
from everbell.domain.runs.states import FINAL
from everbell.engine.job_cache import catalog
from everbell.engine.job_cache.allowed_hosts import AllowedHosts
from everbell.executors.http.resolver import SystemResolver
from everbell.shapes.job_draft import Draft
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.history import versions
from everbell.usecases.jobs import jobs, undelete
from everbell.usecases.projects import private_hosts, projects
from support.eventually import eventually
from support.virtual.receivers import HEALTHY, SICK, with_receivers

APP = f"app:{HEALTHY}"
LOOPBACK = f"127.0.0.1:{HEALTHY}"


@pytest.fixture(autouse=True)
def _every_name_is_loopback(monkeypatch):
    async def resolve(_, host, port=0, family=socket.AF_INET):
        address = {"host": "127.0.0.1", "port": port, "family": socket.AF_INET}
        return [{"hostname": host, "proto": 0, "flags": 0, **address}]

    monkeypatch.setattr(SystemResolver, "resolve", resolve)


@pytest.fixture(autouse=True)
def _decrypt_without_a_thread(monkeypatch):
    """Virtual time would pass while the thread works."""

    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", at_once)


def called_paths(world):
    return [path for path, run_ids in world.arrived.items() if run_ids]


def call(host=APP, path="work", **fields):
    return HttpAction(url=f"http://{host}/{path}", **fields)


async def team_of(world, *hosts, name="shop"):
    project = await projects.create(world.services, LOCAL, name)
    await private_hosts.change(world.services, LOCAL, name, allow=hosts)
    return Actor(name="team", scopes=("read", "run", "write"), project_id=project.id)


async def create(world, actor, action, name="job", **fields):
    draft = Draft(definition=Definition(name=name, action=action, **fields), project="shop")
    [job] = await jobs.create(world.services, actor, [draft])
    return job


async def edit(world, actor, job, **fields):
    def edited(stored):
        return Draft(definition=replace(stored.definition, **fields))

    return await jobs.change(world.services, actor, job.id, edited)


async def run(world, job):
    """Request a run, and return it when it has ended."""
    [requested] = await world.request(job)
    for _ in range(600):
        stored = await world.store.get_run(requested.key)
        if stored.state in FINAL:
            return stored
        await world.clock.sleep(0.1)
    pytest.fail("the run hasn't ended")


@pytest.mark.parametrize("host", [LOOPBACK, "localhost", "10.0.0.5", "[::1]:80", "[::ffff:7f00:1]"])
@with_receivers()
async def test_a_plainly_private_address_is_refused_when_it_is_saved(world, host):
    team = await team_of(world)

    with pytest.raises(ForbiddenError, match="is a private address"):
        await create(world, team, call(host))


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"action": call()}, id="callback"),
        pytest.param({"action": call(batch=True)}, id="batch"),
        pytest.param({"action": NotifyAction(to=(call().url,)), "data": "hi"}, id="alert"),
    ],
)
@with_receivers()
async def test_a_private_name_gets_no_request(world, fields):
    job = await create(world, await team_of(world), **fields)

    ended = await run(world, job)

    assert f"everbell project allow shop {APP}" in ended.error
    assert called_paths(world) == []


@with_receivers()
async def test_a_private_token_url_gets_no_request(world):
    team = await team_of(world, APP)
    await secrets.put(world.services, team, "CLIENT", "a secret")
    token_url = f"http://app:{SICK}/token"
    oauth = OAuth(token_url=token_url, client_id="cron", client_secret="${secret.CLIENT}")

    ended = await run(world, await create(world, team, call(oauth=oauth)))

    assert f"everbell project allow shop app:{SICK}" in ended.error
    assert called_paths(world) == []


@pytest.mark.parametrize(("allowed", "requests"), [(APP, 1), ("APP", 1), (f"app:{SICK}", 0)])
@with_receivers()
async def test_an_allowed_host_is_called_on_its_ports(world, allowed, requests):
    job = await create(world, await team_of(world, allowed), call())

    await run(world, job)

    assert len(world.arrived["work"]) == requests


@with_receivers()
async def test_the_host_of_another_project_is_not_called(world):
    await team_of(world, APP, name="other")
    job = await create(world, await team_of(world), call())

    await run(world, job)

    assert called_paths(world) == []


@with_receivers({"callbacks.allow": ["127.0.0.0/8"]})
async def test_a_network_of_the_settings_is_called(world):
    job = await create(world, await team_of(world), call(LOOPBACK))

    assert (await run(world, job)).state == "succeeded"


@with_receivers({"callbacks.private_addresses": "deny"})
async def test_a_host_of_the_project_does_not_override_the_settings(world):
    job = await create(world, await team_of(world, APP), call())

    ended = await run(world, job)

    assert "project allow" not in ended.error
    assert called_paths(world) == []


@with_receivers()
async def test_the_open_connection_of_an_administrator_s_job_is_not_used(world):
    team = await team_of(world)
    await run(world, await create(world, LOCAL, call(path="free"), "free"))

    await run(world, await create(world, team, call()))

    assert called_paths(world) == ["free"]


@pytest.mark.parametrize("projects_page", [200, 0], ids=["few projects", "many projects"])
@with_receivers()
async def test_a_removed_host_gets_no_further_request(world, monkeypatch, projects_page):
    monkeypatch.setattr(catalog.Catalog, "has_few_projects", lambda _: bool(projects_page))
    job = await create(world, await team_of(world, LOOPBACK), call(LOOPBACK))
    await run(world, job)

    await private_hosts.change(world.services, LOCAL, "shop", remove=["127.0.0.1"])
    await run(world, job)

    assert len(world.arrived["work"]) == 1


@with_receivers()
async def test_a_refused_job_works_once_its_host_is_allowed(world):
    job = await create(world, await team_of(world), call())
    await run(world, job)

    await private_hosts.change(world.services, LOCAL, "shop", allow=[APP])

    assert (await run(world, job)).state == "succeeded"


@pytest.mark.parametrize(
    ("team_edit", "paths"),
    [
        ({"description": "new"}, ["work"]),
        ({"action": call(headers={"X-Tenant": "7"})}, ["work"]),
        ({"action": call(path="x")}, []),
        ({"action": call(method="PUT")}, []),
        ({"action": call(headers={"Host": "admin"})}, []),
    ],
)
@with_receivers()
async def test_an_administrator_s_job_is_confined_only_by_a_new_address(world, team_edit, paths):
    team = await team_of(world)
    job = await create(world, LOCAL, call())

    await run(world, await edit(world, team, job, **team_edit))

    assert called_paths(world) == paths


@pytest.mark.parametrize(
    ("own_edit", "paths"),
    [
        ({"description": "new"}, []),
        ({"action": call(path="corrected")}, []),
        ({"action": call("other:8002")}, ["work"]),
    ],
)
@with_receivers()
async def test_an_administrator_frees_a_job_only_with_another_host(world, own_edit, paths):
    job = await create(world, await team_of(world), call())

    await run(world, await edit(world, LOCAL, job, **own_edit))

    assert called_paths(world) == paths


@with_receivers()
async def test_an_administrator_who_restores_the_team_s_address_does_not_free_the_job(world):
    team = await team_of(world)
    job = await create(world, team, call())
    job = await edit(world, team, job, action=call("other:8002"))

    await run(world, await versions.restore(world.services, LOCAL, job, 1, with_action=True))

    assert called_paths(world) == []


@with_receivers()
async def test_the_team_s_second_address_does_not_silence_an_administrator_s_alert(world):
    async def look_up(_):
        return [ipaddress.ip_address("127.0.0.1")]

    world.services = dataclasses.replace(world.services, look_up=look_up)
    team = await team_of(world)
    await secrets.put(world.services, LOCAL, "HOOK", call().url, project="shop")
    alert = await create(world, LOCAL, NotifyAction(to=("${secret.HOOK}",)), data="hi")
    both = NotifyAction(to=("${secret.HOOK}", "http://8.8.8.8/hook"))

    with pytest.raises(ForbiddenError, match="calls a private host") as refusal:
        await edit(world, team, alert, action=both)
    await run(world, alert)

    assert APP not in f"{refusal.value} {refusal.value.hint}"
    assert called_paths(world) == ["work"]


@with_receivers()
async def test_an_undeleted_job_stays_confined(world):
    job = await create(world, await team_of(world), call())
    await jobs.delete(world.services, LOCAL, job.id, keep=True)

    await run(world, await undelete.undelete(world.services, LOCAL, "job"))

    assert called_paths(world) == []


@with_receivers()
async def test_an_administrator_s_job_still_works_after_the_team_has_undeleted_it(world):
    team = await team_of(world)
    job = await create(world, LOCAL, call(LOOPBACK))
    await jobs.delete(world.services, team, job.id, keep=True)

    ended = await run(world, await undelete.undelete(world.services, team, "job"))

    assert ended.state == "succeeded"


@with_receivers()
async def test_the_team_cannot_redirect_an_alert_through_its_secret(world):
    team = await team_of(world)
    await secrets.put(world.services, LOCAL, "HOOK", call(path="first").url, project="shop")
    alert = await create(world, LOCAL, NotifyAction(to=("${secret.HOOK}",)), data="hi")
    await run(world, alert)

    await secrets.put(world.services, team, "HOOK", call(path="second").url)
    await run(world, alert)

    assert called_paths(world) == ["first"]


async def administrator_s_alert(world):
    """Create an alert that takes its address from the secret HOOK. Saving now looks up names."""

    async def look_up(_):
        return [ipaddress.ip_address("127.0.0.1")]

    world.services = dataclasses.replace(world.services, look_up=look_up)
    await secrets.put(world.services, LOCAL, "HOOK", call(path="first").url, project="shop")
    return await create(world, LOCAL, NotifyAction(to=("${secret.HOOK}",)), data="hi")


@pytest.mark.parametrize("replace_secret", [secrets.put, secrets.rotate])
@with_receivers()
async def test_the_team_s_new_token_does_not_silence_an_alert(world, replace_secret):
    team = await team_of(world)
    alert = await administrator_s_alert(world)

    with pytest.raises(ForbiddenError, match="calls a private host") as refusal:
        await replace_secret(world.services, team, "HOOK", call(path="second").url)
    await run(world, alert)

    assert "everbell project allow shop HOST" in refusal.value.hint
    assert called_paths(world) == ["first"]


@with_receivers()
async def test_the_team_can_replace_the_address_of_an_alert_on_an_allowed_host(world):
    team = await team_of(world, APP)
    alert = await administrator_s_alert(world)

    await secrets.put(world.services, team, "HOOK", call(path="second").url)
    await run(world, alert)

    assert called_paths(world) == ["second"]


@with_receivers()
async def test_the_team_can_move_an_alert_from_a_private_host_to_a_public_one(world):
    team = await team_of(world)
    await administrator_s_alert(world)

    stored = await secrets.put(world.services, team, "HOOK", "http://8.8.8.8/hook")

    assert stored.name == "HOOK"


@with_receivers()
async def test_the_team_can_replace_a_token_of_an_administrator_s_job(world):
    team = await team_of(world)
    await secrets.put(world.services, LOCAL, "TOKEN", "first", project="shop")
    job = await create(world, LOCAL, call(path="work?token=${secret.TOKEN}"))

    await secrets.put(world.services, team, "TOKEN", "second")

    assert (await run(world, job)).state == "succeeded"


@with_receivers()
async def test_a_message_about_the_node_is_confined_too(world):
    team = await team_of(world)
    await secrets.put(world.services, team, "HOOK", call(path="by-secret").url)
    await create(world, team, NotifyAction(to=(call(path="by-team").url,)), "a")
    await create(world, LOCAL, NotifyAction(to=("${secret.HOOK}",)), "b")
    await create(world, LOCAL, NotifyAction(to=(call(path="free").url,)), "c")
    full_disk = [ServerProblem("low_disk", "node")]
    services = dataclasses.replace(world.services, own_problems=lambda: full_disk)
    alerts = OwnAlerts(world.node, services, world.node.dependencies.executors["notify"])

    tasks = [asyncio.create_task(task()) for task in alerts.tasks().values()]
    await eventually(lambda: world.about_node, within_s=120, poll_s=5)
    for task in tasks:
        task.cancel()

    assert [message.path for message in world.about_node] == ["free"]


@with_receivers()
async def test_a_new_job_calls_a_host_that_another_process_has_just_allowed(world, monkeypatch):
    monkeypatch.setattr(AllowedHosts, "read_changes", AsyncMock())  # the next poll hasn't come yet
    team = await team_of(world)
    await run(world, await create(world, team, call(), "cached"))

    await world.store.set_host(team.project_id, APP, world.clock.now_us(), is_allowed=True)
    job = await create(world, team, call())

    assert (await run(world, job)).state == "succeeded"
