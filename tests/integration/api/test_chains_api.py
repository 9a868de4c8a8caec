"""Followers and checks as the API takes, shows and refuses them.

A job's `then` lists its followers, which run after it, by name, id or uuid. A follower doesn't have
to exist yet. "a > b" means that b follows a. A `check` is an action that decides whether to run.
"""

import pytest


def then(*names):
    return [{"job": name} for name in names]


async def test_a_check_followers_and_limits_are_shown_sent_back_and_removed(world):
    check = {"kind": "http", "url": "http://example.com/any", "method": "GET"}
    followers = [{"job": "next", "on": "failure", "delay": 5}]

    job = await world.job(check=check, then=followers, limits=["db"])
    assert job["check"]["url"] == "http://example.com/any"
    assert job["then"] == followers
    assert job["limits"] == ["db"]

    path = f"/jobs/{job['id']}"
    sent_back = await world.local.put(path, job)
    assert sent_back.status == 200, sent_back.text
    assert sent_back.data["check"] == job["check"]
    assert sent_back.data["then"] == job["then"]

    cleared = await world.local.patch(path, {"check": None, "then": None, "limits": None})
    assert cleared.data["check"] is None
    assert cleared.data["then"] == []
    assert cleared.data["limits"] == []


@pytest.mark.parametrize(
    ("fields", "pointer"),
    [
        ({"then": [{"job": ""}]}, "/then/0/job"),
        ({"then": [{"job": "b", "delay": -1}]}, "/then/0/delay"),
        ({"then": [{"job": "b", "on": "never"}]}, "/then/0/on"),
        ({"then": then("b", "b")}, "/then/1"),
        ({"then": then(*(f"j{k}" for k in range(17)))}, "/then"),  # at most 16
        ({"limits": ["a b"]}, "/limits/0"),
        ({"limits": ["a", "a"]}, "/limits/1"),
        ({"check": {"kind": "http", "url": "http://169.254.169.254/"}}, "/check"),
        ({"check": {"kind": "http", "url": "http://a.com/", "batch": True}}, "/check/batch"),
        ({"check": {"kind": "command", "argv": []}}, "/check/argv"),
        ({"check": {"kind": "command", "argv": ["absent-program"]}}, "/check"),
    ],
)
async def test_invalid_fields_are_reported(world, fields, pointer):
    body = {"name": "a", "action": {"kind": "http", "url": "http://example.com/"}, **fields}

    refused = await world.local.post("/jobs", body)

    assert refused.status == 422, refused.text
    pointers = [error["pointer"] for error in refused.json()["errors"]]
    assert pointer in pointers


@pytest.fixture
async def chain(world):
    """The jobs of the chain a > b > c, by name."""
    return {
        "a": await world.job(name="a", then=then("b")),
        "b": await world.job(name="b", then=then("c")),
        "c": await world.job(name="c"),
    }


async def edit(world, job, **fields):
    return await world.local.patch(f"/jobs/{job['id']}", fields)


def assert_refused_as_cycle(response):
    assert response.status == 422, response.text
    assert "forms a cycle" in response.json()["detail"]
    assert response.json()["errors"]


async def test_a_link_back_to_the_first_job_is_refused_with_the_whole_cycle(world, chain):
    response = await edit(world, chain["c"], then=then("a"))

    assert_refused_as_cycle(response)
    error = response.json()["errors"][0]
    assert error["pointer"] == "/then/0/job"
    assert "c > a > b > c" in error["message"]


async def test_a_link_back_by_uuid_is_refused_after_a_harmless_link(world, chain):
    response = await edit(world, chain["c"], then=then("absent", chain["b"]["uuid"]))

    assert_refused_as_cycle(response)


async def test_a_job_can_not_follow_itself_by_id_or_name(world, chain):
    by_id = await edit(world, chain["c"], then=then(str(chain["c"]["id"])))
    by_name = await edit(world, chain["a"], then=then("a"))

    assert_refused_as_cycle(by_id)
    assert_refused_as_cycle(by_name)


async def test_a_rename_does_not_hide_a_cycle_through_an_id(world, chain):
    c = chain["c"]
    d = await world.job(name="d", then=then(str(c["id"])))

    assert_refused_as_cycle(await edit(world, c, name="z", then=then("d")))

    # The rename alone is allowed. So is d > a > b > z, because the link z > d wasn't stored.
    assert (await edit(world, c, name="z")).status == 200
    assert (await edit(world, d, then=then("a"))).status == 200


async def test_a_rename_that_closes_a_cycle_is_refused(world):
    await world.job(name="second", then=then("later"))
    first = await world.job(name="first", then=then("second"))

    assert_refused_as_cycle(await edit(world, first, name="later"))


async def test_two_new_jobs_can_not_follow_each_other(world):
    hook = {"kind": "http", "url": "http://example.com/hook"}
    p = {"name": "p", "action": hook, "then": then("q")}
    q = {"name": "q", "action": hook, "then": then("p")}

    assert_refused_as_cycle(await world.local.post("/jobs", [p, q]))


async def test_a_rename_leaves_no_duplicate_link(world):
    await world.job(name="old")
    await world.job(name="first", then=then("old", "new"))

    await world.local.patch("/jobs/old", {"name": "new"})
    edited = await world.local.patch("/jobs/first", {"description": "still editable"})

    assert edited.status == 200, edited.text
    assert [link["job"] for link in edited.data["then"]] == ["new"]
