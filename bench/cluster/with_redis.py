"""Whether Redis makes three nodes on PostgreSQL faster: with equal roles, and with separate ones.

Each round measures a burst and a steady load without Redis, then with it. Results are medians.
"""

import argparse
import json
from statistics import median

from bench.cluster.burst import burst
from bench.cluster.harness import SETTINGS
from bench.cluster.steady import lateness
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

SHAPES = {
    "equal": [["scheduler", "worker"]] * 3,
    "separate": [["scheduler"], ["worker"], ["worker"]],
}


def measure(server: PostgresServer, roles: list[list[str]], **more: str) -> dict[str, float]:
    """Return the figures of nodes with these roles and settings."""
    each = [("--settings", json.dumps({"node.roles": own, **more})) for own in roles]
    at_once = burst(server, 5000, each)
    steady = lateness(server, each, 5)
    return {
        "starts_per_s": at_once["starts_per_s"],
        "p50_ms": steady["p50_ms"],
        "p99_ms": steady["p99_ms"],
    }


def main() -> None:
    """Print one line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round instead of five")
    rounds = 1 if parser.parse_args().quick else 5
    server = PostgresServer(durable=True, settings=SETTINGS)
    redis = RedisServer()
    try:
        address = {"redis.addr": f"127.0.0.1:{redis.port}"}
        for shape, roles in SHAPES.items():
            rounds_without = []
            rounds_with = []
            for _ in range(rounds):
                rounds_without.append(measure(server, roles))
                rounds_with.append(measure(server, roles, **address))
            for key in rounds_with[0]:
                without = median(figures[key] for figures in rounds_without)
                added = median(figures[key] for figures in rounds_with)
                print(f"{shape} roles, {key}: {without} without Redis, {added} with it", flush=True)
    finally:
        redis.close()
        server.close()


if __name__ == "__main__":
    main()
