"""Pages that need PostgreSQL, or Redis too, run against private servers."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.manual.pages import PAGES, ROOT, Shell, blocks, check, steps
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(240),
    pytest.mark.requires("postgres", "redis-server"),
]
FOUND = [p for p in PAGES if any(b.info == "postgres" for b in blocks(p, "console"))]


@pytest.mark.parametrize("page", FOUND, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_every_command_of_the_page_does_what_it_says(page: Path, tmp_path: Path) -> None:
    server = PostgresServer()
    redis = RedisServer()
    home = tmp_path / "reader"
    home.mkdir()
    shell = Shell(home)
    shell.ports |= {"5432": str(server.port), "6379": str(redis.port)}
    try:
        shown = (b for b in blocks(page, "console") if b.info in {"", "postgres"})
        check(shell, (step for block in shown for step in steps(block)), page.name)
    finally:
        shell.close()
        redis.close()
        server.close()
