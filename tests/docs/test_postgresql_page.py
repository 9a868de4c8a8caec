"""Pages that need PostgreSQL, or Redis too, run against private servers."""

from pathlib import Path

import pytest

from support.manual.pages import PAGES, Example, Shell, check, examples_of
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(240),
    pytest.mark.requires("postgres", "redis-server"),
]
EXAMPLES = [example for page in PAGES for example in examples_of(page) if example.steps("postgres")]


@pytest.mark.parametrize("example", EXAMPLES, ids=str)
def test_every_command_of_the_page_does_what_it_says(example: Example, tmp_path: Path) -> None:
    server = PostgresServer()
    redis = RedisServer()
    home = tmp_path / "reader"
    home.mkdir()
    shell = Shell(home)
    shell.ports |= {"5432": str(server.port), "6379": str(redis.port)}
    try:
        check(shell, example.steps("", "postgres"), example.page.name)
    finally:
        shell.close()
        redis.close()
        server.close()
