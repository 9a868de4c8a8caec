"""A request whose body was announced, but which another program's server didn't pass on whole."""

from urllib.parse import urlsplit

import pytest

for_each_loss = pytest.mark.parametrize(
    ("headers", "arrived"),
    [
        pytest.param({"content-length": "20"}, b"", id="nothing"),
        pytest.param({"content-length": "20"}, b"{}", id="a part"),
        pytest.param({"transfer-encoding": "chunked", "upgrade": "h2c"}, b"", id="chunked"),
    ],
)


@for_each_loss
@pytest.mark.parametrize("client", [{}, {"x-account-id": "1"}], ids=["own", "Scheduler0"])
async def test_no_key_is_created(world, client, headers, arrived):
    answer = await world.local.request(
        "POST", "/api/v1/credentials", chunks=[arrived], headers=headers | client
    )

    assert answer.status == 400
    assert "HTTP/1.1" in answer.json()["hint"]
    assert (await world.local.get("/credentials")).data == []


@for_each_loss
async def test_a_start_url_starts_no_run(world, headers, arrived):
    job = await world.job(schedule=None, start_by_url=True)
    path = urlsplit(job["start_url"]).path

    answer = await world.anyone.request("POST", path, chunks=[arrived], headers=headers)

    assert answer.status == 400
    assert (await world.local.get("/runs")).data == []


@for_each_loss
async def test_a_ping_reports_nothing(world, headers, arrived):
    job = await world.job(schedule=None, action={"kind": "external"})
    path = urlsplit(job["ping_url"]).path

    answer = await world.anyone.request("POST", path, chunks=[arrived], headers=headers)

    assert answer.status == 400
    assert (await world.local.get("/runs")).data == []


async def test_an_empty_chunked_body_without_an_offer_gets_the_defaults(world):
    headers = {"transfer-encoding": "chunked"}

    answer = await world.local.request("POST", "/credentials", chunks=[b""], headers=headers)

    assert answer.status == 201
