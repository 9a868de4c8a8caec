"""Chains of jobs: finding cycles, reversing a chain, and what a follower receives."""

from collections import Counter

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.core.pipelines.chains import READ_BYTES, read_parent
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import HttpAction, PythonAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Then
from everbell.integrations.sync import StoredJobs
from everbell.ports.output import OutputChunk
from everbell.ports.store import NewJob
from everbell.shapes.job_draft import Draft
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.context import LOCAL, Services
from everbell.usecases.jobs import jobs
from everbell.usecases.pipelines.chains import refuse_cycles
from everbell.usecases.runs import runs
from support.contracts import making

NOW_US = 1_770_000_000_000_000


def followed_by(number: int, *followers: int) -> Definition:
    """Return job ``number``, whose success starts the jobs with the other numbers."""
    return Definition(
        name=f"j{number}",
        action=HttpAction(url="http://example.com/"),
        then=tuple(Then(job=f"j{follower}", on="success") for follower in followers),
    )


class CountingStore(SqliteStore):
    """Counts how often each job is looked up."""

    def __init__(self, writer, reader):
        super().__init__(writer, reader)
        self.looked_up = Counter()

    async def list_jobs(self, where, page):
        self.looked_up[where.name] += 1
        return await super().list_jobs(where, page)


async def test_the_search_for_cycles_reads_each_job_once_however_many_paths_lead_to_it():
    store = CountingStore.in_memory()
    project = await store.add_project(making.project())
    services = Services(
        store=store,
        clock=SystemClock(),
        entropy=SystemEntropy(),
        settings=Settings(),
        secret_key=b"k" * 32,
    )
    # Each job has 8 followers, so over 10^29 paths lead from the first job to the last.
    definitions = [followed_by(number, *range(number + 1, number + 9)) for number in range(1, 100)]
    stored = [
        NewJob(
            uuid=definition.name,
            project_id=project.id,
            definition=definition,
            next_slot_us=None,
            enabled=True,
        )
        for definition in definitions
    ]
    await store.add_jobs(stored, NOW_US)
    first = Draft(definition=followed_by(0, 1, 2, 3))

    await refuse_cycles(services, project.id, [first])

    assert set(store.looked_up.values()) == {1}

    closes_cycle = replace(first.definition, name="j99")
    with pytest.raises(ValidationError) as caught:
        await refuse_cycles(services, project.id, [replace(first, definition=closes_cycle)])
    assert caught.value.problems[0].message.startswith("forms a cycle: j99 > ")


async def test_a_program_can_reverse_its_chain(services):
    def declared(name, *followers):
        action = PythonAction(function=f"shop:{name}", app="shop")
        links = tuple(Then(job=follower) for follower in followers)
        return Draft(definition=Definition(name=name, action=action, then=links))

    services.checks["python"] = lambda _: None
    stored = StoredJobs(services, "shop", "default")
    await stored.store({"a": declared("a", "b"), "b": declared("b")})
    backwards = {"b": declared("b", "a"), "a": declared("a")}

    await stored.store(backwards)

    assert (await stored.compare(backwards)).unchanged == 2
    with pytest.raises(ValidationError, match="forms a cycle"):
        await stored.store({"a": declared("a", "b")})


@pytest.mark.parametrize("length", [10, READ_BYTES - 4, 3 * READ_BYTES])
async def test_a_follower_receives_a_result_of_any_stored_size_and_the_output(services, length):
    [job] = await jobs.create(services, LOCAL, [Draft(definition=followed_by(0))])
    run = await runs.trigger(services, job)
    output = OutputChunk(key=run.key, attempt=1, offset=0, stream="out", at_us=1, data=b"done")
    result = replace(output, offset=4, stream="result", data=b'"%s"' % (b"x" * length))
    await services.store.append_output([output, result])

    parent = await read_parent(services.store, run.id)

    assert parent.output == "done"
    assert len(parent.result or "") == length
