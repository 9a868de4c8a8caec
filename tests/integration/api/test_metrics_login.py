"""Which keys can read the metrics while the database is down."""

import pytest

from everbell.api.app import create_app
from everbell.api.routes_metrics import IN_USE_S, metrics_route
from everbell.domain.errors import StoreError
from support.callers.asgi import AsgiClient


@pytest.mark.parametrize("is_outage_known", [True, False])
async def test_only_a_key_in_use_works_in_an_outage(memory_world, monkeypatch, is_outage_known):
    async def render(_accept):
        return b"figures", "text/plain"

    async def unavailable(*_):
        raise StoreError("the database is down")

    route = metrics_route(memory_world.services, render, lambda: is_outage_known)
    app = create_app(memory_world.services, extra_routes=[route])
    reader = await memory_world.client(scopes=["read"])
    scraper = AsgiClient(app, headers=reader.headers)
    assert (await scraper.get("/metrics")).status == 200
    monkeypatch.setattr("everbell.serving.auth.authenticate", unavailable)
    for _ in range(3):
        await memory_world.clock.sleep(IN_USE_S / 2)
        assert (await scraper.get("/metrics")).status == 200
    await memory_world.clock.sleep(IN_USE_S + 1)
    assert (await scraper.get("/metrics")).status == StoreError.status
