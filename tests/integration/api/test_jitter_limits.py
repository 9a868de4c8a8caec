"""A new schedule is refused if its jitter can drop a run. The clock starts on 2026-02-02."""

import pytest

from everbell.domain.jobs.actions import CommandAction
from support.contracts.making import add_job

ACTION = {"kind": "command", "argv": ["true"]}
ONCE = {"schedule": "0 23 * * *", "repeat": False, "jitter": 7200}
TWICE = {"schedule": "0 9,10 * * *", "jitter": 7200}


async def create(world, fields):
    return await world.local.post("/jobs", {"name": "j", "action": ACTION, **fields})


@pytest.mark.parametrize(
    "fields",
    [
        ONCE | {"exclude": ["2026-02-03"]},
        ONCE | {"exclude": ["23:30-23:45"]},
        ONCE | {"end_at": "2026-02-03T00:59:59Z"},
        TWICE | {"exclude": ["11:00-12:00"]},
        TWICE | {"end_at": "2026-03-01T10:00:00Z"},
    ],
)
async def test_jitter_that_can_drop_a_run_is_refused(world, fields):
    response = await create(world, fields)

    assert response.status == 422
    assert "can delay a run" in response.text


@pytest.mark.parametrize(
    "fields",
    [
        ONCE,
        ONCE | {"exclude": ["2026-02-04"], "end_at": "2026-02-03T01:00:00Z"},
        TWICE,
        TWICE | {"jitter": 3600, "exclude": ["10:30-12:00"]},
    ],
)
async def test_jitter_that_drops_no_run_is_accepted(world, fields):
    response = await create(world, fields)

    assert response.status == 201, response.text


async def test_a_stored_job_with_such_jitter_can_be_edited(world):
    await add_job(
        world.store,
        "j",
        schedule="0 9,10 * * *",
        jitter_s=7200,
        exclude=("sun",),
        action=CommandAction(argv=("true",)),
    )

    response = await world.local.patch("/jobs/j", {"tags": ["new"]})

    assert response.status == 200, response.text
