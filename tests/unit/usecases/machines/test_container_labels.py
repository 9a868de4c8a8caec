"""The labels of containers become jobs, and can reach nothing but their own container."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from everbell.bootstrap.watches.labels import watch_labels
from everbell.compat.container_labels import KEYS, Labeled, Refused, asks_for, read_labels
from everbell.core.lookup import all_jobs
from everbell.domain.errors import StoreUnavailable, UserError
from everbell.domain.job import US, ContainerAction, Expect, compile_schedule
from everbell.domain.machines.containers import Container, ContainerList
from everbell.domain.run_input import RunInput
from everbell.domain.secrets.references import has_references
from everbell.ports.store import JobFilter
from everbell.shapes.job import to_draft
from everbell.usecases import agents
from everbell.usecases.alerts import health_alerts
from everbell.usecases.context import LOCAL
from everbell.usecases.health import doctor, job_health
from everbell.usecases.jobs import jobs
from everbell.usecases.machines import container_labels
from everbell.usecases.runs import runs
from support.contracts.making import node

VACUUM = {"everbell.vacuum.schedule": "0 3 * * *", "everbell.vacuum.command": "vacuumdb --all"}


@pytest.fixture
def services(services):
    return dataclasses.replace(services, checks={"container": lambda _: None})


def db(labels, **fields):
    return Container(**{"name": "shop-db-1", "service": "shop/db"} | fields, labels=labels)


def ofelia(kind="job-exec", **keys):
    keys = {"schedule": "0 1 * * *", "command": "true"} | keys
    own = {f"ofelia.{kind}.j.{key.replace('_', '-')}": it for key, it in keys.items() if it}
    return db({"ofelia.enabled": "true"} | own)


async def update(services, *containers, host="h", after_s=0, **fields):
    """Return all jobs by name, and the machine's problems as one text."""
    await services.clock.sleep(after_s)
    await container_labels.update(
        services, host, "ops", ContainerList(containers=containers, **fields)
    )
    now_us = services.clock.now_us()
    await services.store.heartbeat(node(id=host, host=host, labels=("containers=yes",)))
    found = [it for it in await doctor.check_work(services.store, now_us) if it.what == "labels"]
    problems = "\n".join(f"{it.found}; {it.hint}" for it in found if it.level != doctor.OK)
    return {it.name: it async for it in all_jobs(services.store, JobFilter())}, problems


async def test_every_key_has_its_field(services):
    keys = {
        "schedule": "@daily",
        "command": "sh -c 'a \"b\"'",
        "user": "pg",
        "timezone": "Asia/Tokyo",
    }
    keys |= {"timeout": "5m", "retries": "2", "overlap": "queue", "misfire": "skip"}
    keys |= {"tags": "a, b", "description": "é"}
    keys |= {
        "ok-codes": "0, 24",
        "min-duration": "1m",
        "expect-text": "a, b\nc\n",
        "fail-on-text": " 0",
    }
    assert set(keys) == set(KEYS)
    stored, problems = await update(services, db({f"everbell.j.{k}": v for k, v in keys.items()}))
    it = stored["shop-db-j"].definition
    assert it.action == ContainerAction(service="shop/db", argv=("sh", "-c", 'a "b"'), user="pg")
    assert it.schedule == "@daily"
    assert it.timezone == "Asia/Tokyo"
    assert it.timeout_s == 300
    assert it.retry.max == 2
    assert it.overlap == "queue"
    assert it.misfire.policy == "skip"
    assert it.tags == ("a", "b")
    assert it.description == "é"
    assert it.expect == Expect(
        codes=(0, 24), min_duration_s=60, text=("a, b", "c"), no_text=(" 0",)
    )
    assert it.run_on == "host=h"
    assert it.owner == "containers:h"
    assert problems == ""


@pytest.mark.parametrize(
    ("key", "value", "problem"),
    [
        ("schedule", "61 * * * *", "everbell.vacuum: schedule"),
        ("command", "echo 'a", "quote that isn't closed"),
        ("command", " ", "is empty"),
        ("command", "echo \0", "NUL"),
        ("command", "echo ${sec''ret.KEY}", "can't refer to a secret"),
        ("schedule", "every 2 weeks on Monday at 09:00", "can't say which weeks"),
        ("schedule", "every 4 days at 09:00", "which weeks or days"),
        ("timeout", "soon", "timeout `soon`"),
        ("retries", "101", "retry/max"),
        ("ok-codes", "0 or 1", "not a list of exit codes"),
        ("expect-text", "", "expect/text"),
        ("timezone", "Mars", "timezone"),
        ("run_on", "each", "unknown key `run_on`"),
        ("\x1b[2J", "", "unknown key ` [2J`"),
    ],
)
async def test_a_bad_label_is_reported_once_and_changes_nothing(
    services, caplog, key, value, problem
):
    before, _ = await update(services, db(VACUUM))
    bad = db(VACUUM | {f"everbell.vacuum.{key}": value, "everbell.new.schedule": "@daily"})
    await update(services, bad)
    after, problems = await update(services, bad, after_s=400)
    assert after == before | {"shop-db-new": after["shop-db-new"]}
    assert problem in problems
    assert sum(problem in it.getMessage() for it in caplog.records) == 1


async def test_a_job_is_disabled_after_five_minutes_and_returns_unless_a_person_disabled_it(
    services,
):
    both = db(VACUUM | {"everbell.mine.schedule": "@daily"})
    before, _ = await update(services, both)
    await jobs.set_enabled(services, LOCAL, "shop-db-mine", enabled=False)
    await update(services)
    assert (await update(services, after_s=299))[0]["shop-db-vacuum"].enabled
    gone = (await update(services, after_s=1))[0]["shop-db-vacuum"]
    assert gone.enabled is False
    assert gone.definition.tags == ("container-gone",)
    after, _ = await update(services, both)
    assert {name: (it.id, it.definition) for name, it in after.items()} == {
        name: (it.id, it.definition) for name, it in before.items()
    }
    assert [name for name, it in after.items() if it.enabled] == ["shop-db-vacuum"]


@pytest.mark.parametrize("ends", ["it returns", "resolve"])
async def test_a_job_whose_container_is_gone_needs_attention(services, ends):
    async def causes():
        found = await job_health.search(services.store, services.clock.now_us())
        return found.total, [(it.code, it.is_stall, "shop/db" in it.cause) for it in found.problems]

    await update(services, db(VACUUM))
    await update(services)
    await update(services, after_s=300)
    await update(services, after_s=60)
    await health_alerts.report_health(services)
    await services.store.purge(services.clock.now_us() + 1, 100)
    assert await causes() == (1, [("container_gone", True, True)])
    if ends == "resolve":
        assert not (await jobs.resolve(services, LOCAL, "shop-db-vacuum")).enabled
    else:
        await update(services, db(VACUUM))
    assert await causes() == (0, [])


@pytest.mark.parametrize(
    ("containers", "fields", "problem"),
    [
        ([], {"problem": "can't reach the engine"}, "can't reach the engine"),
        ([Container(name=f"c{n}") for n in range(501)], {}, "the limits are 500 containers"),
        ([db({"everbell.a.description": "x" * 262_144})], {}, "262144 bytes"),
        ([db(VACUUM | {f"everbell.j{n}.schedule": "@daily" for n in range(50)})], {}, "at most 50"),
        ([db(VACUUM, has_image=False)], {}, "its image is gone"),
        ([db(VACUUM), db(VACUUM, name="shop-db", service="")], {}, "belongs to shop/db"),
        (
            [db(VACUUM | {"ofelia.enabled": "true", "ofelia.job-run.vacuum.schedule": "@daily"})],
            {"ofelia": "netresearch"},
            "other labels also give",
        ),
        ([db(VACUUM, swarm_service="api")], {}, "api: Swarm's services are not supported"),
        (
            [db({"everbell.vacuum.schedule": "@daily"}, inherited=("everbell.vacuum.command",))],
            {},
            "`command` comes from the image",
        ),
    ],
)
async def test_a_list_that_cannot_be_trusted_changes_nothing(services, containers, fields, problem):
    before, _ = await update(services, db(VACUUM))
    await update(services, *containers, **fields)
    after, problems = await update(services, *containers, after_s=400, **fields)
    assert after == before
    assert problem in problems


async def test_a_label_replaces_no_other_job(services):
    await update(services, db(VACUUM))
    body = {
        "name": "shop-db-own",
        "project": "ops",
        "action": {"kind": "container", "container": "x"},
    }
    await jobs.create(services, LOCAL, [to_draft(body)[0]])
    before, _ = await update(services, db(VACUUM))
    after, problems = await update(
        services, db(VACUUM | {"everbell.own.schedule": "@daily"}), host="b"
    )
    assert after == before
    assert "belongs to containers:h" in problems
    assert "`shop-db-own` exists already" in problems


async def test_a_label_adopts_no_job_that_took_fewer_rights_to_create(services):
    services.checks["http"] = lambda _: None
    await update(services)
    body = {"name": "shop-db-vacuum", "project": "ops", "owner": "containers:h"}
    body |= {"action": {"kind": "http", "url": "http://example.com"}, "override": "* * * * *"}
    [planted] = await jobs.create(services, LOCAL, [to_draft(body)[0]])
    after, problems = await update(services, db(VACUUM))
    assert after == {planted.name: planted}
    assert "`shop-db-vacuum` exists already" in problems


@pytest.mark.parametrize(
    ("version", "schedule", "period_s", "user"),
    [
        ("0.3", "0 1 * * * *", 3600, "root"),
        ("0.4", "0 0 1 * * *", 86400, "root"),
        ("netresearch", "0 0 1 * * *", 86400, "nobody"),
    ],
)
async def test_ofelias_version_decides_the_slots_and_the_user(
    services, version, schedule, period_s, user
):
    stored, problems = await update(services, ofelia())
    assert stored == {}
    assert "1 container has Ofelia's labels" in problems
    stored, problems = await update(services, ofelia(), ofelia=version, is_ofelia_running=True)
    it = stored["shop-db-j"].definition
    slots = compile_schedule(it, "", 0)
    assert slots.next_us(slots.next_us(0)) - slots.next_us(0) == period_s * US
    assert it.schedule == schedule
    assert it.action.user == user
    assert it.overlap == "allow"
    assert "may run twice" in problems


async def test_ofelias_other_keys(services):
    keys = {"command": '/bin/bash -c "[[ $A == y ]] && go"', "environment": '["A=b=c", "D="]'}
    keys |= {"no_overlap": "true", "working_dir": "/srv", "slack_webhook": "https://x.test/token"}
    stored, problems = await update(
        services, ofelia(schedule="@every 1m", **keys), ofelia="netresearch"
    )
    it = stored["shop-db-j"].definition
    assert it.action.argv == ("/bin/bash", "-c", "[[ $A == y ]] && go")
    assert it.action.env == {"A": "b=c", "D": ""}
    assert it.action.cwd == "/srv"
    assert it.overlap == "skip"
    assert "ignores slack-webhook" in problems
    assert "token" not in problems
    start = ofelia("job-run", command="", container="shop-db-1")
    stored, problems = await update(services, start, ofelia="netresearch")
    assert stored["shop-db-j"].definition.action == ContainerAction(service="shop/db")
    assert problems == ""


@pytest.mark.parametrize(
    "container",
    [
        ofelia("job-local"),
        ofelia("job-service-run"),
        ofelia("job-run", image="alpine"),
        ofelia("job-run", container="other"),
        ofelia(privileged="true"),
    ],
)
async def test_the_rest_of_ofelia_is_reported(services, container):
    stored, problems = await update(services, container, ofelia="0.4")
    assert stored == {}
    assert "is not supported" in problems


@pytest.mark.parametrize(
    ("version", "container", "is_job", "problem"),
    [
        ("netresearch", ofelia(container="store"), False, "on store, use the labels"),
        ("0.3", db({"ofelia.job-run.j.container": "store"}), False, "on store, use the labels"),
        ("0.3", db(ofelia().labels | {"ofelia.enabled": "True"}), False, "without the label"),
        ("0.3", ofelia("job-run"), False, "doesn't run this job here"),
        ("0.4", ofelia(working_dir="/srv"), False, "ignores `working-dir`"),
        ("0.3", ofelia(schedule="0 0 3 * * 7"), False, "'7' is invalid in Ofelia 0.3"),
        ("0.3", ofelia(tty="true"), True, "ignores tty"),
        ("0.3", ofelia(command="a && b"), True, "`&&` is passed on"),
        ("", db(VACUUM | {"everbell.vacuum.command": "a '>' | b"}), True, "`|` is passed on"),
    ],
)
async def test_a_difference_is_reported(services, version, container, is_job, problem):
    stored, problems = await update(services, container, ofelia=version)
    assert bool(stored) == is_job
    assert problem in problems


async def test_jobs_that_ofelia_took_for_one_are_reported(services):
    both = ofelia(), replace(ofelia(), name="v2", service="")
    assert "also runs in v2" in (await update(services, *both, ofelia="0.3"))[1]
    assert (await update(services, *both, ofelia="netresearch"))[1] == ""


async def test_a_correction_keeps_the_job_and_is_logged(services, caplog):
    caplog.set_level("INFO")
    container = ofelia(schedule="0 3 1-7 * MON", user="default")
    before, _ = await update(services, container, ofelia="0.4")
    after, _ = await update(services, container, ofelia="netresearch")
    job = after["shop-db-j"]
    assert job.id == before["shop-db-j"].id
    assert job.definition.action.user is None
    assert "job shop-db-j has a new schedule" in caplog.text


async def test_a_job_stays_with_its_service_when_a_neighbour_gives_the_same_name(services):
    own = db({"everbell.nightly-dump.schedule": "@daily"})
    neighbour = db({"everbell.dump.schedule": "@hourly"}, service="shop/db-nightly")
    before, _ = await update(services, own)
    after, problems = await update(services, neighbour)
    assert after == before
    assert "belongs to shop/db;" in problems
    [job] = (await update(services, neighbour, after_s=300))[0].values()
    assert not job.enabled
    [job] = (await update(services, neighbour, own))[0].values()
    assert job.enabled is True
    assert job.definition == before[job.name].definition


@given(
    st.sampled_from(("", "0.3", "0.4", "netresearch")),
    st.sampled_from(("everbell", "ofelia", "ofelia.job-exec", "ofelia.job-run", "ofelia.job-x")),
    st.sampled_from(("", ".j", ".a.b")),
    st.dictionaries(st.sampled_from(("ofelia.enabled", "ofelia.service")), st.just("true")),
    st.sampled_from(({}, {"has_image": False}, {"swarm_service": "api"})),
)
def test_no_label_ends_in_silence(version, start, name, marks, fields):
    labels = {f"{start}{name}.schedule": "@daily", f"{start}{name}.command": "true"}
    found = read_labels(ContainerList(containers=(db(labels | marks, **fields),), ofelia=version))
    assert any(it.problem.text if isinstance(it, Refused) else it.body for it in found)


PIECES = ("@daily", "true", "1", " ", "'", '"', "\\", "${", "secret", ".K}", '["A=', '"]', "other")
OTHER_KEYS = (
    "container",
    "service",
    "environment",
    "env",
    "cwd",
    "then",
    "project",
    "owner",
    "data",
)


@given(
    st.sampled_from(("everbell.j", "ofelia.job-exec.j", "ofelia.job-run.j")),
    st.dictionaries(
        st.sampled_from((*KEYS, *OTHER_KEYS)),
        st.lists(st.sampled_from(PIECES)).map("".join),
        max_size=2,
    ),
)
def test_no_label_reaches_beyond_its_container(group, keys):
    keys = {"schedule": "@daily", "command": "true"} | keys
    labels = {f"{group}.{key}": it for key, it in keys.items()} | {"ofelia.enabled": "true"}
    [job] = read_labels(ContainerList(containers=(db(labels),), ofelia="netresearch"))
    if not isinstance(job, Labeled):
        return
    try:
        draft = to_draft(job.body)[0]
    except UserError:
        return
    it = draft.definition
    assert it.action.container == ""
    assert it.action.service == "shop/db"
    assert has_references(it) is False
    assert asks_for(db(labels), it.action, "netresearch")
    assert not asks_for(db(labels), replace(it.action, user="another"), "netresearch")
    assert draft.project is None
    assert it.then == ()
    assert it.check is None
    assert it.data is None
    assert it.owner == ""


async def test_a_list_is_delivered_when_it_changes_after_a_failure_and_each_minute(services):
    clock, first, times = services.clock, ContainerList(), []
    begun_s = clock.monotonic()

    async def read():
        if clock.monotonic() - begun_s > 100:
            raise EOFError
        return first if clock.monotonic() - begun_s < 20 else replace(first, ofelia="0.3")

    async def deliver(_):
        times.append(clock.monotonic() - begun_s)
        if len(times) == 1:
            raise StoreUnavailable("down")

    with pytest.raises(EOFError):
        await watch_labels(clock, read, deliver)
    assert times == [0, 5, 20, 80]


async def test_a_new_job_with_a_pipe_is_logged_once(services, caplog):
    labels = VACUUM | {"everbell.vacuum.command": "sh -c 'pg_dump shop | gzip'"}
    for _ in range(2):
        await update(services, db(labels))
    assert caplog.text.count("has a pipe") == 1


@pytest.mark.parametrize("given", [RunInput(args=("x",)), RunInput(env={"A": "b"})])
async def test_a_job_from_labels_refuses_parameters_that_change_its_command(services, given):
    stored, _ = await update(services, db(VACUUM))
    with pytest.raises(UserError) as refused:
        await runs.trigger(services, stored["shop-db-vacuum"], given=given)
    assert "from the labels of a container" in refused.value.problems[0].message


async def test_another_machine_takes_over_the_jobs_of_a_removed_one(services):
    before, _ = await update(services, db(VACUUM))
    await services.store.remove_node("h", services.clock.now_us())
    after, problems = await update(services, db(VACUUM), host="b")
    job = after["shop-db-vacuum"]
    assert job.id == before["shop-db-vacuum"].id
    assert job.definition.run_on == "host=b"
    assert job.definition.owner == "containers:b"
    assert problems == ""


async def test_an_agent_that_is_being_added_again_keeps_its_jobs(services):
    await update(services, db(VACUUM))
    await services.store.remove_node("h", services.clock.now_us())
    await agents.add(services, LOCAL, "h")
    _, problems = await update(services, db(VACUUM), host="b")
    assert "belongs to containers:h" in problems
