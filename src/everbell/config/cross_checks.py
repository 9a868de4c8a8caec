"""Checks that involve several settings, or the form of an address or name."""

import ipaddress
import re
from collections import Counter

from everbell.config.addresses import (
    check_postgres_url,
    postgres_url,
    redis_address,
    rqlite_address,
    split_host_port,
)
from everbell.config.fields import Collector
from everbell.config.passwords import without_password
from everbell.config.schema import Database, Execution, Queues, Redis, Settings
from everbell.config.sign_in import check_sign_in
from everbell.domain.messages import Do, Message, Text
lazy from everbell.domain.jobs.job_rules import zone_problem

PARTS = ("addr", "name", "username", "password")
CLUSTER_PORT = 1000
"""The default port of a node's own rqlite is this far above the port of ``cluster.address``."""
_PROXY = re.compile(
    r"https?://([^\s/@?#\[\]]+@)?([\w.-]+|\[[0-9a-fA-F:]+\])(:(?P<port>\d{1,5}))?/?", re.ASCII
)
_DRIVER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


def compose_cluster(into: Collector) -> None:
    """Set ``database.url`` to the rqlite of this node, if it belongs to a cluster."""
    members = into.values.get("cluster.members")
    if not members:
        return
    address = into.values.get("cluster.address", "")
    where = into.origins["cluster.members"]
    if address not in members:
        message = f"{where}: `cluster.address` ({address or 'not set'}) is not in `cluster.members`"
        hint: Text = f"set it to this node's own address, such as {members[0]}"
        into.problem("cluster.address", message, hint)
        return
    try:
        ports = [split_host_port(member, 0)[1] for member in members]
    except ValueError as error:
        into.problem("cluster.members", f"{where}: `cluster.members` {error}", "write HOST:PORT")
        return
    database_keys = [f"database.{name}" for name in ("url", *PARTS)]
    other_key = next((key for key in database_keys if into.values.get(key)), "")
    if other_key:
        other_origin = into.origins[other_key]
        message = f"{where}: `cluster.members` and `{other_key}` ({other_origin}) are both set"
        hint = Message(
            t"remove one of them: a cluster has its own database, and existing jobs only move with"
            t" `{Do('migrate')}`"
        )
        into.problem("cluster.members", message, hint)
        return
    port = into.values.get("cluster.port") or ports[members.index(address)] + CLUSTER_PORT
    into.values["database.url"] = f"rqlite://127.0.0.1:{port}"
    into.origins["database.url"] = where
    if not into.values.get("node.name"):
        # It identifies the node in the cluster, so it must not depend on the port of the API.
        into.values["node.name"] = address
        into.origins["node.name"] = into.origins["cluster.address"]


def compose_database(into: Collector) -> None:
    """Build ``database.url`` from its parts. A different URL beside them is an error."""
    parts = {part: into.values.get(f"database.{part}", "") for part in PARTS}
    first_key = next((f"database.{part}" for part in PARTS if parts[part]), "")
    if not first_key:
        return
    where = into.origins[first_key]
    try:
        url = postgres_url(**parts)
    except ValueError as error:
        into.problem("database.addr", f"{where}: `database.addr` {error}", "write HOST:PORT")
        return
    if into.values.get("database.url", url) != url:
        url_origin = into.origins["database.url"]
        message = f"{where}: `{first_key}` and `database.url` ({url_origin})"
        message += " name different databases"
        into.problem(first_key, message, "set the URL or its parts, not both")
        return
    into.values["database.url"] = url
    into.origins["database.url"] = where


def check_together(into: Collector, settings: Settings) -> None:
    """Add a problem for each check that fails."""
    node = settings.node
    if node.lease <= node.heartbeat:
        where = into.origins.get("node.lease") or into.origins.get("node.heartbeat", "default")
        message = f"{where}: `node.lease` ({node.lease:g}) must be longer than `node.heartbeat`"
        hint = f"set it to three heartbeats: {3 * node.heartbeat:g}"
        into.problem("node.lease", message, hint)
    tls = settings.server.tls
    if bool(tls.cert) != bool(tls.key):
        missing = "server.tls.key" if tls.cert else "server.tls.cert"
        _incomplete_tls(
            into, [missing], "set both `server.tls.cert` and `server.tls.key`, or neither"
        )
    cluster_tls = settings.cluster.tls
    files = {"ca": cluster_tls.ca, "cert": cluster_tls.cert, "key": cluster_tls.key}
    absent = [f"cluster.tls.{name}" for name, value in files.items() if not value]
    if 0 < len(absent) < len(files):
        hint = "set `ca`, `cert` and `key` of `cluster.tls`, or none of them"
        _incomplete_tls(into, absent, hint)
    if settings.containers.labels and not settings.containers.socket:
        message = f"{into.origins['containers.labels']}: `containers.labels` needs a socket"
        into.problem("containers.labels", message, "set `containers.socket`")
    _check_zone(into, settings.server.timezone)
    _check_users(into, settings.execution)
    check_sign_in(into, settings)
    _check_database(into, settings.database)
    _check_redis(into, settings.redis)
    _check_queues(into, settings.queues)
    _check_proxy(into, settings.callbacks.proxy)
    _check_networks(into, "callbacks.allow", settings.callbacks.allow)
    _check_networks(into, "server.trusted_proxies", settings.server.trusted_proxies)


def _check_zone(into: Collector, zone: str) -> None:
    if zone == "UTC":
        return

    if problem := zone_problem(zone):
        message = Message(
            t"{into.origins['server.timezone']}: `server.timezone`: {problem.message}"
        )
        into.problem("server.timezone", message, problem.hint)


def _check_users(into: Collector, execution: Execution) -> None:
    where = into.origins.get("execution.project_uids", "default")
    if execution.project_uids and execution.user:
        message = f"{where}: `execution.project_uids` and `execution.user` can't be used together"
        hint = "remove execution.user; jobs can still set `user`"
        into.problem("execution.project_uids", message, hint)
    if 0 < execution.project_uids < 60_000:
        message = f"{where}: `execution.project_uids` is {execution.project_uids}"
        hint = "use 1900000000, or another range from 60000 on that no account is in"
        into.problem("execution.project_uids", message, hint)


def _check_proxy(into: Collector, url: str) -> None:
    match = _PROXY.fullmatch(url)
    if url and (match is None or not 0 < int(match["port"] or 80) < 65536):
        # Without the value, which may have a password.
        message = f"{into.origins['callbacks.proxy']}: `callbacks.proxy` is not a valid URL"
        hint = "write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with %40 for @"
        into.problem("callbacks.proxy", message, hint)


def _check_networks(into: Collector, key: str, networks: tuple[str, ...]) -> None:
    for text in networks:
        if not _is_network(text):
            where = into.origins.get(key, "default")
            message = f"{where}: `{key}` contains `{text}`, which is not a network"
            into.problem(key, message, "write a network such as 10.0.0.0/8, or an address")


def _check_database(into: Collector, database: Database) -> None:
    url = database.url
    where = into.origins.get("database.url", "default")
    if not re.match(r"^(sqlite:///.|postgres(ql)?://|rqlites?://|memory:\Z)", url):
        message = f"{where}: `database.url` is not a valid URL: `{without_password(url)}`"
        hint = "write sqlite:///FILE, postgresql://USER:PASSWORD@HOST:PORT/DATABASE,"
        into.problem("database.url", message, f"{hint} rqlite://HOST:PORT or memory:")
        return
    hint = "write postgresql://USER:PASSWORD@HOST:PORT/DATABASE, or set `database.addr`"
    try:
        if url.startswith("postgres"):
            check_postgres_url(url)
        elif url.startswith("rqlite"):
            hint = "write rqlite://USER:PASSWORD@HOST:PORT,HOST:PORT"
            rqlite_address(url)
    except ValueError as error:
        into.problem("database.url", f"{where}: `database.url` {error}", hint)
    _check_database_tls(into, database)


def _check_database_tls(into: Collector, database: Database) -> None:
    url = database.url
    tls = database.tls
    where = into.origins.get("database.url", "default")
    files = {"ca": tls.ca, "cert": tls.cert, "key": tls.key}
    needed = ["cert", "key"] if url.startswith("rqlites:") else list(files)
    missing = [f"database.tls.{name}" for name in needed if not files[name]]
    if not any(files.values()):
        return
    if not url.startswith(("postgres", "rqlites:")):
        message = f"{where}: `database.tls` only works with postgresql:// and rqlites:// URLs"
        into.problem("database.tls.ca", message, "remove `database.tls`, or change `database.url`")
    elif 0 < len(missing) < len(needed):
        hint = f"set {', '.join(f'`{name}`' for name in needed)} of `database.tls`, or none of them"
        if "ca" in needed:
            hint += "; to check only the server, add"
            hint += " ?sslmode=verify-full&sslrootcert=FILE to `database.url`"
        _incomplete_tls(into, missing, hint)


def _incomplete_tls(into: Collector, missing: list[str], hint: str) -> None:
    message = f"TLS is incomplete: {' and '.join(f'`{name}`' for name in missing)} missing"
    into.problem(missing[0], message, hint)


def _check_redis(into: Collector, redis: Redis) -> None:
    where = into.origins.get("redis.addr", "default")
    tls = redis.tls
    if bool(tls.cert) != bool(tls.key):
        missing = "redis.tls.key" if tls.cert else "redis.tls.cert"
        _incomplete_tls(
            into, [missing], "set both `redis.tls.cert` and `redis.tls.key`, or neither"
        )
    if not redis.addr:
        if tls.ca or tls.cert:
            message = "`redis.tls` is set, but `redis.addr` is not"
            into.problem("redis.addr", message, "set `redis.addr` to HOST:PORT")
        return
    try:
        address = redis_address(redis.addr, tls=bool(tls.ca or tls.cert))
    except ValueError as error:
        hint = "write HOST:PORT, redis://HOST:PORT, rediss://HOST:PORT or /PATH/OF/SOCKET"
        into.problem("redis.addr", f"{where}: `redis.addr` {error}", hint)
        return
    for name in ("username", "password", "db"):
        in_address = getattr(address, name)
        if in_address and getattr(redis, name) not in ("", 0, in_address):
            message = f"{where}: `redis.addr` contains a different {name} than `redis.{name}`"
            into.problem(f"redis.{name}", message, "remove one of them")


def _check_queues(into: Collector, queues: Queues) -> None:
    where = into.origins.get("queues.key", "default")
    rest = queues.key.replace("{driver}", "", 1)
    if rest == queues.key or "{" in rest or "}" in rest:
        message = f"{where}: `queues.key` must contain {{driver}} once, not `{queues.key}`"
        into.problem("queues.key", message, "for example builds_{driver}")
    where = into.origins.get("queues.drivers", "default")
    for name in queues.drivers:
        if not _DRIVER.fullmatch(name):
            message = f"{where}: `queues.drivers` contains an invalid name: {name!r:.80}"
            into.problem(
                "queues.drivers", message, "use letters, digits, dots, dashes and underscores"
            )
    if repeated := [name for name, count in Counter(queues.drivers).items() if count > 1]:
        message = f"{where}: `queues.drivers` contains `{repeated[0]}` twice"
        into.problem("queues.drivers", message, "remove one of them")


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text.strip(), strict=False)
    except ValueError:
        return False
    return True
