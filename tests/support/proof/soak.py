"""``python -m support.proof.soak --minutes 30``: break three real nodes at random.

Prints each fault, and the verdict at the end. The seed determines the faults and their order, but
not the timing of the processes. With ``--redis``, roles are split: one node schedules and works,
one only schedules, one only works. Offers go through Redis, which is broken as well.
With ``--rqlite``, there is no database server: the nodes replicate the database.
"""

import argparse
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from support.proof.checker import Bounds
from support.proof.cluster import Proof
from support.proof.disk import Disk
from support.proof.faults import Breaker, set_clocks_wrong
from support.proof.machine_faults import MachineBreaker
from support.proof.machines import Machines
from support.proof.network import SilentProxy
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

SHIM = Path("scripts/shifted_clock.c")
ROLES: Sequence[str] = ("scheduler,worker,api", "scheduler,api", "worker,api")


def main(arguments: list[str] | None = None) -> int:
    """Run the soak test; return 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m support.proof.soak")
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=0, help="0 = another one each time")
    parser.add_argument("--redis", action="store_true", help="split roles, break Redis too")
    parser.add_argument("--only", default="", help="faults whose name contains this")
    parser.add_argument("--rqlite", action="store_true", help="no database server")
    parser.add_argument(
        "--kills", type=int, default=0, help="first kill rqlite's leader this often"
    )
    given = parser.parse_args(arguments)
    if given.redis if given.rqlite else given.kills:
        parser.error("--kills needs --rqlite, and --redis needs PostgreSQL")
    seed = given.seed or time.time_ns() % 1_000_000
    print(f"seed {seed}; again: make cluster-soak MINUTES={given.minutes:g} SEED={seed}")
    directory = Path(tempfile.mkdtemp(prefix="everbell-soak-"))
    with ExitStack() as stack:
        start = _on_rqlite if given.rqlite else _on_postgres
        proof, breaker = start(stack, directory, random.Random(seed), given)
        good = _soak(proof, breaker, given)
    if good:
        shutil.rmtree(directory)
    else:
        print(f"logs are kept: {directory}")
    return 0 if good else 1


def _shifted_clock(directory: Path) -> Path | None:
    """Return the library that shifts the nodes' clocks; None = it can't be built here."""
    if not SHIM.exists() or shutil.which("cc") is None:
        print("  no clock is set wrong: that needs the sources and a C compiler")
        return None
    library = directory / "shifted_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, SHIM], check=True)
    return library


def _on_rqlite(
    stack: ExitStack, directory: Path, chance: random.Random, given: argparse.Namespace
) -> tuple[Proof, MachineBreaker]:
    # Only the random faults need proxies, which slow the cluster down.
    machines = stack.enter_context(closing(Machines(directory, proxied=given.minutes > 0)))
    disks = {
        member: stack.enter_context(closing(Disk(machines.data(member).parent, megabytes=500)))
        for member in machines.members
    }
    if not all(disk.is_mounted for disk in disks.values()):
        print("  no disk is filled: that needs root")
        disks = {}
    machines.start()
    machines.create(commands=3, calls=5)
    breaker = MachineBreaker(machines, chance, disks)
    for number in range(1, given.kills + 1):
        time.sleep(chance.uniform(0.5, 4))
        breaker.cause("kill -9")
        print(f"  kill -9 of the leader: {number} of {given.kills}", flush=True)
    return machines, breaker


def _on_postgres(
    stack: ExitStack, directory: Path, chance: random.Random, given: argparse.Namespace
) -> tuple[Proof, Breaker]:
    server = PostgresServer(durable=True)
    stack.callback(server.close)
    redis = RedisServer() if given.redis else None
    if redis is not None:
        stack.callback(redis.close)
    proof = Proof(directory, server.url(server.new_database()))
    stack.callback(proof.close)
    ways, clocks = [], []
    shim = _shifted_clock(directory)
    for number, roles in enumerate(ROLES):
        way = SilentProxy("127.0.0.1", server.port)
        stack.callback(way.close)
        ways.append(way)
        env = {} if redis is None else {"EVERBELL_REDIS_ADDR": redis.addr}
        env |= {} if redis is None else {"EVERBELL_NODE_ROLES": roles}
        if shim is not None:
            clocks.append(directory / f"clock{number}")
            clocks[-1].write_bytes(bytes(8))
            env |= {"LD_PRELOAD": str(shim), "CLOCK_SHIFT_FILE": str(clocks[-1])}
        proof.member(url=proof.url.replace(f":{server.port}/", f":{way.port}/"), settings=env)
    proof.start()
    proof.create(commands=3, calls=5)
    breaker = Breaker(proof, server, ways, chance, redis)
    if clocks:
        breaker.faults["clock"] = lambda: set_clocks_wrong(chance, clocks)
    return proof, breaker


def _soak(proof: Proof, breaker: Breaker | MachineBreaker, given: argparse.Namespace) -> bool:
    for kind in [kind for kind in breaker.faults if given.only not in kind]:
        del breaker.faults[kind]
    end = time.monotonic() + given.minutes * 60
    while time.monotonic() < end:
        time.sleep(2)
        begun = time.monotonic()
        kind = breaker.one()
        print(f"  {kind}: all ready {time.monotonic() - begun:.1f} s after", flush=True)
        time.sleep(8)
        proof.quiet(4)
    proof.settle(120)
    verdict = proof.verdict(Bounds(late_s=1.5))
    print(proof.report(verdict))
    kinds = dict(Counter(one.kind for one in verdict.violations))
    print("verdict:", f"BROKEN {kinds}" if kinds else "all promises kept")
    return not verdict.violations


if __name__ == "__main__":
    sys.exit(main())
