"""What is new in a job is stored only if it is used, and refused while an older node is alive."""

import itertools

import msgspec
import pytest

from everbell.domain.cluster import formats
from everbell.domain.database.stored import decode, encode
from everbell.domain.errors import ConflictError, ForbiddenError
from everbell.domain.job import Definition, HttpAction, Needs, NotifyAction, Retry, Then
from everbell.shapes.job import Draft
from everbell.usecases.cluster.formats import require_format
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.jobs import jobs
from everbell.usecases.rights import people
from everbell.usecases.runs import runs
from support.contracts.making import node

PLAIN = Definition(name="a", action=HttpAction(url="http://example.com"), retry=Retry())


@pytest.fixture
def newer(monkeypatch):
    """Make a field, a nested field, a value and a kind newer than every release."""
    fields, values = dict(formats._FIELDS[0]), dict(formats._VALUES[0])
    fields[Definition] = fields[Definition].replace(" tags", "")
    fields[Then] = fields[Then].replace(" delay_s", "")
    del fields[formats.job.QueueAction]
    values[Definition, "overlap"] = "skip queue allow"
    monkeypatch.setattr(formats, "_FIELDS", (fields, *formats._FIELDS[1:]))
    monkeypatch.setattr(formats, "_VALUES", (values, *formats._VALUES[1:]))
    formats.fields_of.cache_clear()
    yield
    formats.fields_of.cache_clear()


def changed(**fields):
    return msgspec.structs.replace(PLAIN, **fields)


async def join(services, name, number):
    lease = services.clock.now_us() + 10_000_000
    await services.store.heartbeat(node(name, lease=lease, format=number))


def test_new_fields_are_stored_only_if_they_are_used(newer):
    plain = changed(then=(Then(job="b"),))
    stored = formats.stored_form(plain)
    assert not {"tags", "run_on"} & stored.keys()
    assert stored["then"] == [{"job": "b", "on": "success"}]
    assert stored["misfire"]["window_s"] == 604_800, "old defaults differ between releases"
    for definition in (plain, changed(tags=("x",), then=(Then(job="b", delay_s=1),), data=0)):
        assert decode(encode(definition), "a") == (definition, "")


@pytest.mark.parametrize(
    ("fields", "part"),
    [
        ({"tags": ("x",)}, "the field `tags`"),
        ({"then": (Then(job="b", delay_s=1),)}, "the field `then.delay_s`"),
        ({"overlap": "replace"}, "the value `replace` of `overlap`"),
        ({"check": formats.job.QueueAction(driver="q")}, "the kind `queue`"),
    ],
)
def test_each_new_part_is_named(newer, fields, part):
    assert list(formats.new_parts(PLAIN)) == []
    assert list(formats.new_parts(changed(**fields))) == [part]


async def test_a_new_field_is_refused_until_the_older_node_is_gone(services, newer):
    await join(services, "current", formats.FORMAT)
    tagged = Draft(definition=changed(name="tagged", tags=("x",)))
    [early] = await jobs.create(services, LOCAL, [tagged])
    await join(services, "old", 0)
    [job] = await jobs.create(services, LOCAL, [Draft(definition=PLAIN)])
    wanted = Draft(definition=changed(tags=("x",)))
    message = "job 'a': the field `tags` can't be used yet: node old runs an older version"
    with pytest.raises(ConflictError, match=message):
        await jobs.change(services, LOCAL, job.id, lambda _: wanted)
    with pytest.raises(ConflictError, match="the field `tags`"):
        await jobs.create(services, LOCAL, [Draft(definition=changed(name="b", tags=("x",)))])
    retagged = Draft(definition=changed(name="tagged", tags=("y",)))
    await jobs.change(services, LOCAL, early.id, lambda _: retagged)
    await services.clock.sleep(11)
    assert (await jobs.change(services, LOCAL, job.id, lambda _: wanted)).definition.tags == ("x",)


async def test_a_key_of_one_project_does_not_learn_the_name_of_the_node(services):
    lease = services.clock.now_us() + 1
    await services.store.heartbeat(msgspec.structs.replace(node("n1", lease=lease), name="db1:80"))
    tenant = Actor(name="tenant", scopes=("write",), project_id=1)
    with pytest.raises(ConflictError, match="node n1 runs"):
        await require_format(services, tenant, "this option")


USES = {
    0: {"overlap": "queue"},
    1: {"start_by_url": True, "schedule": "@daily", "needs": Needs(jobs=("b",))},
    formats.FORMAT: {"tags": ("x",)},
}


@pytest.mark.parametrize("used", USES)
@pytest.mark.parametrize("oldest", range(formats.FORMAT + 1))
async def test_only_what_the_oldest_node_cannot_read_is_refused(services, newer, oldest, used):
    for number in range(oldest, formats.FORMAT + 1):
        await join(services, f"format-{number}", number)
    creation = jobs.create(services, LOCAL, [Draft(definition=changed(**USES[used]))])
    if used <= oldest:
        assert len(await creation) == 1
    else:
        with pytest.raises(ConflictError, match=f"node format-{oldest} runs an older"):
            await creation


def test_an_agent_must_understand_the_action_the_check_and_newer_fields(newer):
    def missed(**fields):
        return formats.new_for_agent(changed(**fields), formats.FIRST_AGENT_FORMAT)

    assert missed(overlap="replace", then=(Then(job="b", delay_s=1),), start_by_url=True) == ""
    assert missed(check=formats.job.QueueAction(driver="q")) == "the kind `queue`"
    assert missed(tags=("x",)) == "the field `tags`"
    assert formats.new_for_agent(changed(tags=("x",)), formats.FORMAT) == ""


LISTS = [
    (kind, field)
    for kind in (NotifyAction, Retry)
    for field in formats.fields_of(kind)
    if field.choices and isinstance(field.default, tuple)
]


@pytest.mark.parametrize("known", range(formats.FORMAT + 1))
@pytest.mark.parametrize(("kind", "field"), LISTS, ids=[kind.__name__ for kind, _ in LISTS])
def test_a_reader_gets_the_choices_that_it_knows_and_loses_no_others(kind, field, known):
    def job(choices):
        if kind is Retry:
            return changed(retry=Retry(on=choices))
        return changed(action=NotifyAction(to=("a@example.com",), on=choices))

    for choices in itertools.permutations(field.choices, 2):
        stored = job(choices)
        readable = tuple(it for it in choices if field.choices[it] <= known)
        seen = formats.without_new_choices(stored, known)
        assert seen == job(readable or choices)
        assert formats.with_hidden_choices(seen, stored, known) == stored
        assert formats.with_hidden_choices(PLAIN, stored, known).action == PLAIN.action


async def test_a_runner_reruns_but_cannot_delete(services):
    ann = (await people.invite(services, LOCAL, "ann", "runner")).person
    runner = Actor(name="ann", scopes=ann.scopes)
    [job] = await jobs.create(services, LOCAL, [Draft(definition=PLAIN)])
    assert (await runs.trigger(services, job, actor=runner)).state == "queued"
    with pytest.raises(ForbiddenError):
        await jobs.delete(services, runner, job.id)
