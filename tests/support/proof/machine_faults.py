"""Breaks a cluster without a database server. Each fault ends, and the cluster recovers."""

import random
import shutil
import signal
import time
from collections.abc import Callable, Mapping
from functools import partial

from everbell.domain.cluster.node import LIVING
from support.processes.nodes import until
from support.proof.cluster import BUSY_S, Member
from support.proof.disk import Disk
from support.proof.machines import LEASE_S, Machines


class MachineBreaker:
    """Has ``faults`` that hit one machine; only with ``disks`` can these be filled."""

    def __init__(
        self, machines: Machines, chance: random.Random, disks: Mapping[Member, Disk] | None = None
    ) -> None:
        self._machines, self._chance, self._disks = machines, chance, disks or {}
        self.faults: dict[str, Callable[[Member], None]] = {
            "kill -9": self._kill,
            "disk lost": self._lose_disk,
            "SIGSTOP": self._suspend,
            "network cut": self._cut,
            "two of three lost": self._lose_others,
            "rolling restart": self._restart_all,
        }
        if disks:
            self.faults["disk full"] = self._fill_disk

    def one(self) -> str:
        """Break one machine for a while, mostly the leader; return the name of the fault."""
        kind = self._chance.choice(sorted(self.faults))
        self.cause(kind, self._chance.choice([None, self._chance.choice(self._machines.members)]))
        return kind

    def cause(self, kind: str, member: Member | None = None) -> None:
        """Break a machine, by default the leader; then wait until all nodes are ready again."""
        member = member or self._machines.leader()
        # After an outage, nodes wait for one lease before they take over runs.
        with self._machines.fault(kind, heals_s=LEASE_S + 3):
            self.faults[kind](member)
            for one in self._machines.members:
                one.await_ready(BUSY_S)

    def _await_writes(self, *, without: Member) -> None:
        """Wait until each of the other nodes has stored a change."""

        def writes(member: Member) -> bool:
            return member.call("POST", "/api/v1/projects", {"name": f"p{time.time_ns()}"})[0] == 201

        for member in set(self._machines.members) - {without}:
            until(partial(writes, member), BUSY_S, f"{member.name} accepts writes")

    def _await_takeover(self, member: Member) -> None:
        """Wait until the other nodes continue, and have declared this one dead."""
        self._await_writes(without=member)
        other = next(one for one in self._machines.members if one is not member)

        def is_dead() -> bool:
            status, answer = other.call("GET", "/api/v1/nodes")
            return status == 200 and all(
                it["state"] not in LIVING for it in answer["data"] if it["name"] == member.name
            )

        until(is_dead, BUSY_S, f"{member.name} counts as dead")

    def _kill(self, member: Member) -> None:
        self._machines.cut_power(member)
        self._await_writes(without=member)
        member.launch()

    def _lose_disk(self, member: Member) -> None:
        self._machines.cut_power(member)
        shutil.rmtree(self._machines.data(member))
        self._await_writes(without=member)
        member.launch()

    def _suspend(self, member: Member) -> None:
        self._machines.signal_all(member, signal.SIGSTOP)
        self._await_takeover(member)
        self._machines.signal_all(member, signal.SIGCONT)

    def _cut(self, member: Member) -> None:
        with self._machines.cut_off(member):
            self._await_takeover(member)

    def _fill_disk(self, member: Member) -> None:
        self._disks[member].fill()
        self._await_takeover(member)
        self._disks[member].free()

    def _lose_others(self, alone: Member) -> None:
        """One node alone only reads, and says why."""
        others = [one for one in self._machines.members if one is not alone]
        job = f"/api/v1/jobs/{self._machines.jobs[0]['id']}"
        for member in others:
            self._machines.cut_power(member)
        until(lambda: "read-only" in str(alone.call("GET", "/readyz")), BUSY_S, "it says why")
        status, answer = alone.call("POST", f"{job}/disable", seconds=BUSY_S)
        assert status == 503, (answer, alone.log()[-3000:])
        assert "this node is read-only" in answer["detail"]
        status, answer = alone.call("GET", job, seconds=BUSY_S)
        assert status == 200, answer
        assert answer["data"]["enabled"] is True, answer
        for member in others:
            member.launch()

    def _restart_all(self, first: Member) -> None:
        for member in sorted(self._machines.members, key=lambda one: one is not first):
            assert member.process is not None
            member.signal(signal.SIGTERM)
            assert member.process.wait(BUSY_S) == 0, member.log()[-3000:]
            member.launch()
            member.await_ready(BUSY_S)
