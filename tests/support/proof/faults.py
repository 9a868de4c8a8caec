"""Breaks a cluster in random ways, chosen by a seed. Each fault ends, and the cluster recovers."""

import random
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, cast

from support.proof.cluster import LEASE_S, Proof
from support.proof.network import Mode, SilentProxy
from support.servers.postgres_server import PostgresServer
from support.servers.redis_server import RedisServer

DAY_S = 86_400


class Breaker:
    """Breaks a cluster whose nodes connect to the database through ``ways``, one for each node."""

    def __init__(
        self,
        proof: Proof,
        server: PostgresServer,
        ways: Sequence[SilentProxy],
        chance: random.Random,
        redis: RedisServer | None = None,
    ) -> None:
        self._proof, self._server, self._ways = proof, server, ways
        self._chance = chance
        self._redis = redis
        self.faults: dict[str, Callable[[], None]] = {
            "kill -9": self._kill,
            "kill -9 of all": self._kill_all,
            "SIGSTOP": self._stop,
            "server, fast": lambda: self._restart("fast"),
            "server, immediate": lambda: self._restart("immediate"),
            "server, kill -9": lambda: self._restart("kill"),
            "pg_terminate_backend": self._server.terminate_all,
            "way reset": self._reset,
            "way silent": lambda: self._silence("silent"),
            "way deaf": lambda: self._silence("deaf"),
            "way mute": lambda: self._silence("mute"),
        }
        if redis is not None:
            self.faults |= {
                "redis flush": redis.flush,
                "redis restart": redis.restart,
                "redis frozen": self._freeze,
            }

    def one(self) -> str:
        """Break one thing for a while; return its name."""
        kind = self._chance.choice(sorted(self.faults))
        with self._proof.fault(kind, heals_s=6 + LEASE_S):
            self.faults[kind]()
            for member in self._proof.members:
                if not member.alive():
                    member.launch()
            for member in self._proof.members:
                member.await_ready(60)
        return kind

    def _kill(self) -> None:
        self._chance.choice(self._proof.members).kill()
        time.sleep(self._chance.choice([0.0, 1.0, 4.0]))

    def _kill_all(self) -> None:
        for member in self._proof.members:
            member.kill()
        time.sleep(self._chance.choice([0.0, 3.0]))

    def _stop(self) -> None:
        stopped = self._chance.sample(self._proof.members, self._chance.choice([1, 1, 2]))
        for member in stopped:
            member.signal(signal.SIGSTOP)
        time.sleep(LEASE_S * self._chance.choice([0.5, 1.0, 3.0]))
        for member in stopped:
            member.signal(signal.SIGCONT)

    def _restart(self, how: Literal["fast", "immediate", "kill"]) -> None:
        if how == "kill":
            self._server.kill()
        else:
            self._server.stop(how)
        time.sleep(self._chance.choice([0.0, 1.0, 8.0]))
        self._server.start()

    def _reset(self) -> None:
        for _ in range(3):
            self._chance.choice(self._ways).cut()
            time.sleep(self._chance.random())

    def _silence(self, mode: str) -> None:
        cut = self._chance.sample(list(self._ways), self._chance.choice([1, 1, len(self._ways)]))
        for way in cut:
            way.mode = cast("Mode", mode)
        time.sleep(self._chance.choice([1.0, 4.0, 12.0]))
        for way in cut:
            way.mode = "open"

    def _freeze(self) -> None:
        assert self._redis is not None
        self._redis.freeze()
        time.sleep(self._chance.choice([0.5, 5.0]))
        self._redis.thaw()


def set_clocks_wrong(chance: random.Random, clocks: Sequence[Path]) -> None:
    """Set clocks to a wrong time, and correct them before a new node would follow them.

    ``clocks``: for each node, a file with the error of its clock in seconds.
    """
    wrong_s = chance.choice([-40 * DAY_S, -3600, -30, 30, 3600, 40 * DAY_S])
    stepped = chance.sample(list(clocks), chance.choice([1, 1, len(clocks)]))
    for seconds in (wrong_s, 0):
        for clock in stepped:
            with clock.open("r+b") as file:
                file.write(seconds.to_bytes(8, "little", signed=True))
        time.sleep(2.0 if seconds else 0.0)
