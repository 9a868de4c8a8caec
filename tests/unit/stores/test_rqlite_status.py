"""What the client makes of the status of a member that restarts."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from everbell.stores.rqlite.client import Client, RqliteAddress
from everbell.telemetry.clock import SystemClock, SystemEntropy


@pytest.mark.parametrize("when_open", [True, {}])
async def test_a_member_is_not_caught_up_until_its_store_is_open(when_open):
    status = {"open": False}

    async def respond(request):
        return web.json_response(status if request.path == "/status" else {"results": [{}]})

    async with RawTestServer(respond) as server:
        address = RqliteAddress(nodes=(f"http://127.0.0.1:{server.port}",))
        client = Client(address, SystemClock(), SystemEntropy())
        try:
            assert not await client.is_caught_up()

            status = {"open": when_open, "fsm_index": 7, "raft": {"commit_index": 7}}
            assert await client.is_caught_up()
        finally:
            await client.close()
