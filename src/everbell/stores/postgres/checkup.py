"""Checks the health of a PostgreSQL database and the jobs in it; changes nothing."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import Any

from msgspec.structs import replace

from everbell.domain.job import US
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.ports.checkup import NAMES, Checkup, Names
from everbell.ports.clock import Clock
from everbell.stores import rows
from everbell.stores.postgres import cluster, ownership
from everbell.stores.postgres.connection import QUICK_S, Target, Tls, connect, context
from everbell.stores.postgres.errors import translate, translate_refusal
from everbell.stores.postgres.hosts import Hosts
from everbell.stores.postgres.rewind import NEVER_RAN
from everbell.stores.postgres.schema import check_schema, migrations, own_names, require_rights
from everbell.stores.postgres.session import FAILURES, Sql
from everbell.stores.postgres.url import DriverUrl, for_driver

_OF_RUNS = (
    "SELECT d.name FROM runs r JOIN definitions d USING (job_id)"
    f" WHERE r.state IN {rows.ACTIVE_STATES} AND "
)
_ORPHANS = _OF_RUNS + (
    f"NOT EXISTS (SELECT 1 FROM nodes WHERE nodes.id = r.node AND {cluster.LEASE} >= $1"
    " AND nodes.state NOT IN ('dead', 'left'))"
)
_OF_JOBS = "SELECT d.name FROM jobs j JOIN definitions d ON d.job_id = j.id WHERE $1 > 0 AND "
_PARKED = _OF_JOBS + "j.parked <> '' ORDER BY j.id"
_QUARANTINED = _OF_JOBS + "j.quarantined <> '' ORDER BY j.id"
# Compares text, not JSON: one unreadable definition must not hide the others.
_NEVER = _OF_JOBS + (
    "j.run_on NOT LIKE 'each%' AND j.enabled AND j.next_slot_us IS NULL"
    " AND j.parked = '' AND j.quarantined = ''"
    ' AND d.definition ~ \'"schedule": ?"\''
    " AND NOT EXISTS (SELECT 1 FROM ledger r WHERE r.job_id = j.id) ORDER BY j.id"
)
_EARLIER = (
    "SELECT d.name FROM definitions d WHERE d.job_id IN"
    " (SELECT r.job_id FROM ledger r WHERE r.slot_us > $1 AND {}) ORDER BY d.job_id"
)
_AHEAD = _EARLIER.format(NEVER_RAN)
_EARLY = _EARLIER.format("r.trigger_id = '' AND r.started_us < r.slot_us")
_HOLDS = (
    "SELECT CASE scope WHEN 'job' THEN (SELECT name FROM definitions WHERE job_id = target_id)"
    " WHEN 'project' THEN 'project ' || (SELECT name FROM projects WHERE id = target_id)"
    " ELSE 'everything' END || coalesce(' (' || nullif(reason, '') || ')', '')"
    " FROM holds WHERE $1 > 0 ORDER BY id"
)
_WITHOUT_EXEC = (
    "SELECT CASE c.name WHEN '' THEN c.api_key ELSE c.name END FROM credentials c"
    " WHERE c.project_id IS NOT NULL AND NOT c.archived AND coalesce(c.expires_us > $1, true)"
    " AND c.id <= (SELECT value::bigint FROM meta WHERE key = 'credentials_before_exec')"
    " AND c.scopes !~ 'exec' AND c.scopes ~ 'write|admin'"
    " AND EXISTS (SELECT 1 FROM jobs j JOIN definitions d ON d.job_id = j.id"
    " WHERE j.project_id = c.project_id"
    ' AND d.definition ~ \'"kind": ?"(command|script|python|queue)"\') ORDER BY c.id'
)
_INTERPRETERS = (
    'SELECT DISTINCT substring(definition from \'"interpreter": ?"([^"]*)"\')'
    ' FROM definitions WHERE definition ~ \'"kind": ?"script"\''
)


async def check_up(url: str, tls: Tls | None, clock: Clock) -> Checkup:
    """Check a database. Raises ConfigError, StoreCorrupt, StoreUnavailable."""
    target = Target(url, tls, name="doctor")
    trust = context(tls) if tls is not None else None
    try:
        con = await connect(target, trust)
    except FAILURES as error:
        raise translate_refusal(error, target.where) from error
    try:
        checkup = await _inspect(con, target.where, clock)
    except FAILURES as error:
        raise translate(error, target.where, unknown=False) from error
    finally:
        con.terminate()
    return replace(checkup, primaries=await _count_primaries(target, trust))


async def _count_primaries(target: Target, trust: ssl.SSLContext | None) -> int:
    """Return how many different servers in the URL accept writes."""
    hosts = for_driver(target.url).for_each_host()
    if len(hosts) == 1:
        return 1

    async def start_time(host: DriverUrl) -> object:
        with contextlib.suppress(*FAILURES):
            con = await connect(target, trust, is_first=False, hosts=Hosts(host))
            try:
                return await con.fetchval("SELECT pg_postmaster_start_time()", timeout=QUICK_S)
            finally:
                con.terminate()
        return None

    # Two hosts may be poolers in front of the same server, so the servers' starts are compared.
    start_times = await asyncio.gather(*map(start_time, hosts))
    return len(set(start_times) - {None})


async def _inspect(con: Any, where: str, clock: Clock) -> Checkup:
    schema_version = await check_schema(con, where)
    newest = migrations()[-1][0]
    before = clock.now_us()
    at_us = int(await con.fetchval("SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint"))
    now = clock.now_us()
    strays = await ownership.find_strays(con, own_names())
    if strays:
        await require_rights(con, where)  # its error has the repair, unlike that of a query below
    known = Checkup(
        schema=schema_version,
        newest=newest,
        server=f"PostgreSQL {con.get_server_version().major} at {where}",
        clock_offset_s=(at_us - (before + now) / 2) / US,
        wrong_owner=Names(count=len(strays), names=tuple(stray.name for stray in strays[:NAMES])),
        owner_repair=ownership.repair_hint(strays),
    )
    if schema_version != newest:  # its tables are from another version, or missing
        return known
    sql = Sql(con)
    return replace(
        known,
        secret_check=str(
            await sql.value("SELECT value FROM meta WHERE key = 'secret_check'") or ""
        ),
        nodes=tuple(await cluster.list_nodes(sql)),
        orphans=await _names(sql, _ORPHANS, now),
        parked=await _names(sql, _PARKED, 1),
        quarantined=await _names(sql, _QUARANTINED, 1),
        never=await _names(sql, _NEVER, 1),
        ahead=await _names(sql, _AHEAD, now + AHEAD_US),
        early=await _names(sql, _EARLY, now + AHEAD_US),
        holds=await _names(sql, _HOLDS, 1),
        without_exec=await _names(sql, _WITHOUT_EXEC, now),
        interpreters=tuple(row[0] or "" for row in await sql.rows(_INTERPRETERS)),
    )


async def _names(sql: Sql, query: str, value: int) -> Names:
    count = int(await sql.value(f"SELECT count(*) FROM ({query}) q", value))
    some = await sql.rows(f"SELECT * FROM ({query}) q LIMIT {NAMES}", value)
    return Names(count=count, names=tuple(str(row[0]) for row in some))
