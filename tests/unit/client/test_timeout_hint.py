"""A client whose time runs out doesn't suggest that a change has failed."""

import socket

import pytest

from everbell.client import AnswerLost, AsyncClient, Client


@pytest.fixture
def silent_url():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


def test_the_server_may_still_be_working(silent_url):
    client = Client(silent_url, "key", "secret", timeout=0.2, retries=0)

    with client, pytest.raises(AnswerLost, match="may still be working"):
        client.jobs.delete(1)


async def test_the_asynchronous_client_says_the_same(silent_url):
    async with AsyncClient(silent_url, "key", "secret", timeout=0.2, retries=0) as client:
        with pytest.raises(AnswerLost, match="may still be working"):
            await client.jobs.delete(1)
