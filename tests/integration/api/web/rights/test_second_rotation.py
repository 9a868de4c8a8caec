"""A key or a signing secret has room for two secrets, so a second rotation must not drop one."""

import pytest

from everbell.domain.times import DAY_US
from support.callers.asgi import AsgiClient

SIGNING = "/projects/1/signing-secret"


async def works(world, key):
    headers = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    return (await AsgiClient(world.app, headers=headers).get("/jobs")).status == 200


async def rotate(world, key, **body):
    return await world.local.post(f"/credentials/{key['id']}/rotate", body)


@pytest.fixture
async def original(world):
    await world.job()  # creates the default project
    return (await world.local.post("/credentials", {"name": "ci"})).data


async def test_a_second_rotation_leaves_both_secrets_of_a_key_valid(world, original):
    first = (await rotate(world, original)).data

    second = await rotate(world, original)

    assert second.status == 409
    assert await works(world, original)
    assert await works(world, first)


async def test_a_key_is_rotated_again_after_its_grace(world, original):
    first = (await rotate(world, original)).data
    world.clock.us += DAY_US

    second = (await rotate(world, original)).data

    assert await works(world, first)
    assert await works(world, second)


async def test_at_once_ends_both_earlier_secrets(world, admin, original):
    first = (await rotate(world, original)).data
    await admin.open(f"credentials/{original['id']}/rotate")

    page = await admin.press("Rotate", grace="0")

    assert "Copy the secret now" in page.text
    assert not await works(world, original)
    assert not await works(world, first)


async def test_the_form_does_not_preselect_the_end_of_a_grace(world, admin, original):
    await rotate(world, original)
    page = await admin.open(f"credentials/{original['id']}/rotate")
    assert "New API key" in page.links

    await admin.press("Rotate")

    assert await works(world, original)


async def test_a_second_rotation_leaves_both_signing_secrets(world, original):
    first = (await world.local.post(f"{SIGNING}/rotate", {})).data
    world.clock.us += DAY_US // 2

    second = await world.local.post(f"{SIGNING}/rotate", {})

    assert second.status == 409
    assert (await world.local.get(SIGNING)).data == first


async def test_the_list_shows_a_grace_while_it_runs(world, admin, original):
    await rotate(world, original)
    assert "The old secret expires" in (await admin.open("credentials")).text

    await rotate(world, original, grace=0)

    assert "The old secret" not in (await admin.open("credentials")).text


@pytest.mark.parametrize("path", ["/credentials/{id}", SIGNING])
@pytest.mark.parametrize(("grace", "said"), [(0, "expired at once"), (3600, "stays valid for 1h")])
async def test_the_audit_log_has_the_grace(world, admin, original, path, grace, said):
    await world.local.post(f"{path.format(**original)}/rotate", {"grace": grace})

    assert f"the old secret {said}" in (await admin.open("audit")).text
