"""Servers and certificates of the tests have the clock of the tests, also on other dates."""

import os
import ssl
import time
from pathlib import Path

import asyncpg

from everbell.tls import client_context
from support.servers.certificates import make_certificates
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

NEAR_S = 3600
DAY_S = 86_400


async def test_all_clocks_are_shifted_alike(
    postgres_server: PostgresServer, redis_server: RedisServer, tmp_path: Path
) -> None:
    make_certificates(tmp_path)
    # Files have the time of the kernel, which nothing shifts.
    kernel_s = (tmp_path / "ca.pem").stat().st_mtime
    now_s = kernel_s + int(os.environ.get("CLOCK_SHIFT_S", "0"))
    assert abs(time.time() - now_s) < NEAR_S
    con = await asyncpg.connect(postgres_server.url())
    assert abs(await con.fetchval("SELECT extract(epoch FROM now())::float8") - now_s) < NEAR_S
    await con.close()
    assert abs(int(redis_server.command("TIME").split()[2]) - now_s) < NEAR_S
    trust = client_context(trusts_system=False)
    trust.load_verify_locations(tmp_path / "ca.pem")
    [ca] = trust.get_ca_certs()
    assert abs(ssl.cert_time_to_seconds(str(ca["notBefore"])) - now_s) < NEAR_S
    assert ssl.cert_time_to_seconds(str(ca["notAfter"])) > now_s + DAY_S
