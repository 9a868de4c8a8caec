"""What is new in a job is stored only if it is used, and refused while an older node is alive.

A *format* is a number for what a release understands of a job: 0 before 1.0, 1 for 1.0, and so on.
`CURRENT` is the format of this version.
"""

import itertools

import msgspec
import pytest

from everbell.domain.cluster import formats
from everbell.domain.database.stored import decode, encode
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.job import (
    US,
    Definition,
    HttpAction,
    Needs,
    NotifyAction,
    QueueAction,
    Retry,
    Then,
)
from everbell.shapes.job import Draft
from everbell.usecases.cluster.formats import require_format
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.jobs import jobs
from everbell.usecases.rights import people
from everbell.usecases.runs import runs
from support.contracts.making import node

CURRENT = formats.FORMAT
ALL_FORMATS = range(CURRENT + 1)
LEASE_S = 10
PLAIN = Definition(name="a", action=HttpAction(url="http://example.com"), retry=Retry())


@pytest.fixture
def new_parts(monkeypatch):
    """Pretend that `tags`, `then.delay_s`, the kind `queue` and the overlap `replace` are new.

    Whatever the tables of released formats don't list counts as new, so remove them from format 0.
    """
    fields, values = dict(formats._FIELDS[0]), dict(formats._VALUES[0])
    fields[Definition] = fields[Definition].replace(" tags", "")
    fields[Then] = fields[Then].replace(" delay_s", "")
    del fields[QueueAction]
    values[Definition, "overlap"] = "skip queue allow"
    monkeypatch.setitem(formats._FIELDS, 0, fields)
    monkeypatch.setitem(formats._VALUES, 0, values)
    formats.fields_of.cache_clear()
    yield
    formats.fields_of.cache_clear()


def job_with(**fields):
    return msgspec.structs.replace(PLAIN, **fields)


async def create(services, **fields):
    [job] = await jobs.create(services, LOCAL, [Draft(definition=job_with(**fields))])
    return job


async def edit(services, job, **fields):
    draft = Draft(definition=job_with(name=job.name, **fields))
    return await jobs.change(services, LOCAL, job.id, lambda _: draft)


async def add_node(services, name, format):
    lease_us = services.clock.now_us() + LEASE_S * US
    await services.store.heartbeat(node(name, lease=lease_us, format=format))


def test_the_stored_form_has_old_defaults_but_no_unused_new_fields(new_parts):
    stored = formats.stored_form(job_with(then=(Then(job="b"),)))

    assert "tags" not in stored
    assert "run_on" not in stored  # the first release of format 0 doesn't know it
    assert stored["then"] == [{"job": "b", "on": "success"}]
    assert stored["misfire"]["window_s"] == 604_800, "old defaults differ between releases"


@pytest.mark.parametrize(
    "definition",
    [job_with(then=(Then(job="b"),)), job_with(tags=("x",), then=(Then("b", delay_s=1),), data=0)],
    ids=["without new fields", "with new fields"],
)
def test_a_job_is_read_as_it_was_stored(new_parts, definition):
    decoded, problem = decode(encode(definition), "a")

    assert decoded == definition
    assert problem == ""


def test_a_plain_job_has_no_new_part(new_parts):
    assert list(formats.new_parts(PLAIN)) == []


@pytest.mark.parametrize(
    ("fields", "part"),
    [
        ({"tags": ("x",)}, "the field `tags`"),
        ({"then": (Then(job="b", delay_s=1),)}, "the field `then.delay_s`"),
        ({"overlap": "replace"}, "the value `replace` of `overlap`"),
        ({"check": QueueAction(driver="q")}, "the kind `queue`"),
    ],
)
def test_each_new_part_is_named(new_parts, fields, part):
    assert list(formats.new_parts(job_with(**fields))) == [part]


# --- older nodes ----------------------------------------------------------------------------------


async def test_a_new_field_is_refused_until_the_older_node_is_gone(services, new_parts):
    await add_node(services, "current", format=CURRENT)
    await create(services, name="tagged", tags=("x",))  # an earlier use permits no further one
    await add_node(services, "old", format=0)
    job = await create(services)

    # Neither an edit nor a new job can use the field.
    message = "job 'a': the field `tags` can't be used yet: node old runs an older version"
    with pytest.raises(ConflictError, match=message):
        await edit(services, job, tags=("x",))
    with pytest.raises(ConflictError, match="the field `tags`"):
        await create(services, name="b", tags=("x",))

    # The same edit succeeds once the old node's lease has expired.
    await services.clock.sleep(LEASE_S + 1)
    edited = await edit(services, job, tags=("x",))
    assert edited.definition.tags == ("x",)


async def test_a_job_that_already_uses_a_new_field_can_change_it_beside_an_older_node(
    services, new_parts
):
    await add_node(services, "current", format=CURRENT)
    job = await create(services, tags=("x",))
    await add_node(services, "old", format=0)

    edited = await edit(services, job, tags=("y",))

    assert edited.definition.tags == ("y",)


async def test_a_key_of_one_project_does_not_learn_the_name_of_the_node(services):
    old_node = node("n1", lease=services.clock.now_us() + 1)
    await services.store.heartbeat(msgspec.structs.replace(old_node, name="db1:80"))
    tenant = Actor(name="tenant", scopes=("write",), project_id=1)

    with pytest.raises(ConflictError, match="node n1 runs"):
        await require_format(services, tenant, "this option")


FIELDS_OF_FORMAT = {
    0: {"overlap": "queue"},
    1: {"start_by_url": True, "schedule": "@daily", "needs": Needs(jobs=("b",))},
    CURRENT: {"tags": ("x",)},
}
PAIRS = list(itertools.product(FIELDS_OF_FORMAT, ALL_FORMATS))
READABLE = [(used, oldest) for used, oldest in PAIRS if used <= oldest]
TOO_NEW = [(used, oldest) for used, oldest in PAIRS if used > oldest]


async def add_a_node_of_each_format(services, since):
    for number in range(since, CURRENT + 1):
        await add_node(services, f"format-{number}", format=number)


@pytest.mark.parametrize(("used", "oldest"), READABLE)
async def test_what_the_oldest_node_can_read_is_accepted(services, new_parts, used, oldest):
    await add_a_node_of_each_format(services, since=oldest)

    job = await create(services, **FIELDS_OF_FORMAT[used])

    assert job.name == "a"


@pytest.mark.parametrize(("used", "oldest"), TOO_NEW)
async def test_what_the_oldest_node_cannot_read_is_refused(services, new_parts, used, oldest):
    await add_a_node_of_each_format(services, since=oldest)

    with pytest.raises(ConflictError, match=f"node format-{oldest} runs an older"):
        await create(services, **FIELDS_OF_FORMAT[used])


# --- older agents and clients ---------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "missed_part"),
    [
        ({"check": QueueAction(driver="q")}, "the kind `queue`"),
        ({"tags": ("x",)}, "the field `tags`"),
    ],
)
def test_an_old_agent_misses_a_new_kind_of_check_or_a_new_field(new_parts, fields, missed_part):
    assert formats.new_for_agent(job_with(**fields), formats.FIRST_AGENT_FORMAT) == missed_part


def test_an_old_agent_misses_nothing_in_the_fields_that_only_nodes_use(new_parts):
    job = job_with(overlap="replace", then=(Then(job="b", delay_s=1),), start_by_url=True)

    assert formats.new_for_agent(job, formats.FIRST_AGENT_FORMAT) == ""


def test_a_current_agent_misses_no_new_field(new_parts):
    assert formats.new_for_agent(job_with(tags=("x",)), CURRENT) == ""


def alert_on(events):
    return job_with(action=NotifyAction(to=("a@example.com",), on=events))


def retry_on(results):
    return job_with(retry=Retry(on=results))


def test_a_client_of_format_1_does_not_see_the_event_short_which_came_with_format_2():
    stored = alert_on(("failure", "short"))

    assert formats.without_new_choices(stored, 1) == alert_on(("failure",))


@pytest.mark.parametrize("kind", [NotifyAction, Retry])
def test_the_field_on_is_the_only_list_of_choices(kind):
    """The next test covers only that field."""
    lists = [it for it in formats.fields_of(kind) if it.choices and isinstance(it.default, tuple)]

    assert [field.name for field in lists] == ["on"]


@pytest.mark.parametrize("client_format", ALL_FORMATS)
@pytest.mark.parametrize(("kind", "job_on"), [(NotifyAction, alert_on), (Retry, retry_on)])
def test_a_client_sees_the_choices_that_it_knows_and_loses_no_others(kind, job_on, client_format):
    """Like the example of "short", for each pair of choices in `on`, and each format."""
    [format_of_choice] = [field.choices for field in formats.fields_of(kind) if field.name == "on"]
    for pair in itertools.permutations(format_of_choice, 2):
        stored = job_on(pair)
        known = tuple(choice for choice in pair if format_of_choice[choice] <= client_format)

        seen = formats.without_new_choices(stored, client_format)
        sent_back_unchanged = formats.with_hidden_choices(seen, stored, client_format)
        replaced_by_plain_job = formats.with_hidden_choices(PLAIN, stored, client_format)

        assert seen == job_on(known or pair)  # a list with only unknown choices is shown whole
        assert sent_back_unchanged == stored
        assert replaced_by_plain_job.action == PLAIN.action


async def test_a_runner_reruns_but_cannot_delete(services):
    invitation = await people.invite(services, LOCAL, "ann", "runner")
    runner = Actor(name="ann", scopes=invitation.person.scopes)
    job = await create(services)

    run = await runs.trigger(services, job, actor=runner)

    assert run.state == "queued"
    with pytest.raises(ForbiddenError):
        await jobs.delete(services, runner, job.id)
