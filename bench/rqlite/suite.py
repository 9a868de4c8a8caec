"""Compares the store on rqlite with one SQLite file, and with the same requests sent alone.

One cycle = one slot claimed, its cursor moved, its end stored. Everything runs on this machine, in
turns: three nodes store everything three times. Then it measures whole nodes (``nodes.py``).
"""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bench.rqlite.nodes import callbacks, failover
from bench.shared.store_cycles import cycles, fill, through_the_store
from support.servers.rqlite_cluster import RqliteCluster


async def through_rqlite(cluster: RqliteCluster, batch: int, rounds: int) -> tuple[float, float]:
    """Return cycles per second through the store, and of the same requests alone."""
    sent: list[tuple[str, bytes]] = []
    store = await cluster.open_store()
    await fill(store, batch)
    client = store._client  # noqa: SLF001
    post = client._post  # noqa: SLF001

    async def recorded(url: str, body: bytes) -> Any:
        if "/db/request" in url:
            sent.append((url, body))
        return await post(url, body)

    client._post = recorded  # type: ignore[method-assign]  # noqa: SLF001
    found = await cycles(store, batch, rounds)
    client._post = post  # type: ignore[method-assign]  # noqa: SLF001
    cluster.empty()
    await fill(store, batch)
    begun = time.perf_counter()
    for url, body in sent:
        results = await post(url, body)
        assert not results[-1].error
    seconds = time.perf_counter() - begun
    await store.close()
    cluster.empty()
    return found["cycles_per_s"], batch * rounds / seconds


def stores(rounds: int, repeat: int) -> list[dict[str, Any]]:
    """Return the medians for each size of batch."""
    clusters = {size: RqliteCluster(size, durable=True) for size in (1, 3)}
    rows = []
    try:
        for batch in (1000, 100, 10):
            file: list[float] = []
            ours: dict[int, list[tuple[float, float]]] = {size: [] for size in clusters}
            for _ in range(repeat):
                with tempfile.TemporaryDirectory() as directory:
                    path = Path(directory) / "everbell.db"
                    figures = asyncio.run(through_the_store(path, batch, rounds))
                    file.append(figures["cycles_per_s"])
                for size, cluster in clusters.items():
                    ours[size].append(asyncio.run(through_rqlite(cluster, batch, rounds)))
            row: dict[str, Any] = {"batch": batch, "sqlite_per_s": round(statistics.median(file))}
            for size, found in ours.items():
                row[f"nodes_{size}_per_s"] = round(statistics.median(it for it, _ in found))
                row[f"nodes_{size}_of_bare"] = round(statistics.median(a / b for a, b in found), 2)
            rows.append(row)
    finally:
        for cluster in clusters.values():
            cluster.close()
    return rows


def main() -> None:
    """Print one line of JSON for each part."""
    parts: dict[str, Callable[[bool], Any]] = {
        "store": lambda quick: stores(5, 3) if quick else stores(20, 5),
        "callbacks": lambda quick: callbacks(500, 20 if quick else 120),
        "failover": lambda quick: failover(5 if quick else 15),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--quick", action="store_true", help="fewer rounds")
    options = parser.parse_args()
    for name in [options.only] if options.only else parts:
        print(json.dumps({name: parts[name](options.quick)}), flush=True)


if __name__ == "__main__":
    main()
