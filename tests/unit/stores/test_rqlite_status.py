"""What the client makes of the status of a member that restarts."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from everbell.stores.rqlite.client import Client, RqliteAddress
from everbell.system import SystemClock, SystemEntropy


@pytest.fixture
def status():
    """What the member reports; a test changes it."""
    return {}


@pytest.fixture
async def client(status):
    async def respond(request):
        return web.json_response(status if request.path == "/status" else {"results": [{}]})

    async with RawTestServer(respond) as server:
        address = RqliteAddress(nodes=(f"http://127.0.0.1:{server.port}",))
        client = Client(address, SystemClock(), SystemEntropy())
        yield client
        await client.close()


def log(state, *, applied, announced):
    """Return a member's log; ``announced`` is the commit index in the leader's last message."""
    transport = {"leader_commit_index": announced}
    raft = {"state": state, "commit_index": applied, "transport": transport}
    return {"fsm_index": applied, "raft": raft}


@pytest.mark.parametrize("when_open", [True, {}])
async def test_a_member_is_not_caught_up_until_its_store_is_open(client, status, when_open):
    status.update(open=False)
    assert not await client.is_caught_up()

    status.update(log("Leader", applied=7, announced=0), open=when_open)
    assert await client.is_caught_up()


async def test_a_follower_with_a_part_of_the_log_is_not_caught_up(client, status):
    # The last message was a heartbeat, which says nothing about the leader's log.
    status.update(log("Follower", applied=64, announced=0))
    assert not await client.is_caught_up()

    status.update(log("Follower", applied=128, announced=200))
    assert not await client.is_caught_up()

    # Changes that were made meanwhile don't count.
    status.update(log("Follower", applied=200, announced=210))
    assert await client.is_caught_up()
