"""Whether Redis makes three nodes on PostgreSQL faster: with equal roles, and with separate ones.

Each round measures a burst and a steady load without Redis, then with it. Results are medians.
"""

from __future__ import annotations

import json
import sys
from statistics import median

from cluster_parts import SETTINGS
from cluster_steady import lateness
from cluster_storm import storm

from support.postgres_server import PostgresServer
from support.redis_server import RedisServer

SHAPES = {
    "equal": [["scheduler", "worker"]] * 3,
    "separate": [["scheduler"], ["worker"], ["worker"]],
}


def measure(server: PostgresServer, roles: list[list[str]], **more: str) -> dict[str, float]:
    """Return the figures of nodes with these roles and settings."""
    each = [("--settings", json.dumps({"node.roles": own, **more})) for own in roles]
    burst, steady = storm(server, 5000, each), lateness(server, each, 5)
    return {"starts_per_s": burst["starts_per_s"], **{k: steady[k] for k in ("p50_ms", "p99_ms")}}


def main() -> None:
    """Print one line for each figure."""
    rounds = 1 if "--quick" in sys.argv else 5
    server, redis = PostgresServer(durable=True, settings=SETTINGS), RedisServer()
    try:
        address = {"redis.addr": f"127.0.0.1:{redis.port}"}
        for shape, roles in SHAPES.items():
            pairs = [
                (measure(server, roles), measure(server, roles, **address)) for _ in range(rounds)
            ]
            for key in pairs[0][0]:
                without, added = (median(pair[side][key] for pair in pairs) for side in (0, 1))
                print(f"{shape} roles, {key}: {without} without Redis, {added} with it", flush=True)
    finally:
        redis.close()
        server.close()


if __name__ == "__main__":
    main()
