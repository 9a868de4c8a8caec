"""Three machines, each with a node and its own part of the replicated database."""

import asyncio
import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

import psutil

from everbell.bootstrap.storage import open_store, rqlite_client
from everbell.config.loader import load_settings
from everbell.config.schema import Settings
from everbell.ports.store import RunFilter, Store
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.proof.cluster import BUSY_S, Member, Proof
from support.proof.network import SilentProxy
from support.proof.record import now_us
from support.requirements import require
from support.servers.rqlite_cluster import PROGRAM, election_options

LEASE_S = 5.0
"""No busy machine lets this run out, although each one also stores everything."""
_WRAPPER = """#!/bin/bash
exec "{program}" "${{@:1:$#-1}}" {options} "${{@: -1}}"
"""


class Machines(Proof):
    """A cluster without a database server.

    ``proxied``: its network can be cut. ``steady``: it keeps its leader on a busy machine.
    """

    def __init__(
        self, directory: Path, size: int = 3, *, proxied: bool = False, steady: bool = False
    ) -> None:
        require("rqlite")
        super().__init__(directory, "", lease_s=LEASE_S)
        ports = [free_port() for _ in range(size)]
        self._proxies = [SilentProxy("127.0.0.1", port) for port in ports if proxied]
        addresses = [f"127.0.0.1:{port}" for port in [it.port for it in self._proxies] or ports]
        for number, (port, address) in enumerate(zip(ports, addresses, strict=True), 1):
            options = [f"-raft-addr 127.0.0.1:{port} -raft-adv-addr {address}"] if proxied else []
            options += election_options() if steady else []
            program = directory / f"rqlited{number}" if options else PROGRAM
            if options:
                program.write_text(_WRAPPER.format(program=PROGRAM, options=" ".join(options)))
                program.chmod(0o755)
            self.member(
                settings={
                    "EVERBELL_CLUSTER_MEMBERS": ",".join(addresses),
                    "EVERBELL_CLUSTER_ADDRESS": address,
                    "EVERBELL_CLUSTER_PORT": str(free_port()),
                    "EVERBELL_CLUSTER_DIRECTORY": f"disk{number}/cluster",
                    "EVERBELL_CLUSTER_PROGRAM": str(program),
                }
            )

    def settings(self, member: Member) -> Settings:
        """Return the settings of a node, for a client that waits long for the database."""
        env = {name: value for name, value in member.env.items() if name.startswith("EVERBELL_")}
        env["EVERBELL_DATABASE_BUSY_TIMEOUT"] = str(BUSY_S)
        return load_settings(None, env, cwd=self.directory).settings

    async def open_store(self) -> Store:
        """Open the database through a node that is running."""
        return await open_store(self.settings(self._any()), self.directory)

    def leader(self) -> Member:
        """Wait until the rqlite of a machine reports that it leads, and return that machine."""
        leader: Member = until(lambda: asyncio.run(self._leader()), BUSY_S, "there is a leader")
        return leader

    async def _leader(self) -> Member | None:
        for member in self.members:
            settings = self.settings(member)
            client = rqlite_client(settings, self.directory)
            leader = await client.leader()
            await client.close()
            if leader == settings.cluster.address:
                return member
        return None

    def data(self, member: Member) -> Path:
        """Return the directory of a machine's database."""
        return self.directory / member.env["EVERBELL_CLUSTER_DIRECTORY"]

    def signal_all(self, member: Member, number: signal.Signals) -> None:
        """Send a signal to the node and its rqlite, as if it came over the whole machine."""
        for one in processes(member):
            with contextlib.suppress(psutil.NoSuchProcess):
                one.send_signal(number)

    def cut_power(self, member: Member) -> None:
        """End the node and its rqlite at once."""
        assert member.process is not None
        self.signal_all(member, signal.SIGKILL)
        member.process.wait(BUSY_S)

    @contextlib.contextmanager
    def cut_off(self, member: Member) -> Iterator[None]:
        """Drop everything between a machine and the others. It still reaches the jobs' targets."""
        [rqlite] = [one for one in processes(member) if _is_rqlite(one)]
        own = self._proxies[self.members.index(member)]
        for proxy in self._proxies:
            proxy.only = None if proxy is own else rqlite
            proxy.mode = "silent"
        try:
            yield
        finally:
            for proxy in self._proxies:
                proxy.mode = "open"

    def _disable_jobs(self) -> None:
        """Drain the nodes meanwhile: on a busy machine, a change takes longer than its notice."""
        with self.fault("drain"), asyncio.Runner() as runner:
            store = runner.run(self.open_store())

            async def is_drained() -> bool:
                for member in self.members:
                    await store.drain(member.name, "the test ends", now_us())
                if any(it.state == "up" for it in await store.list_nodes()):
                    return False
                return not await store.list_runs(RunFilter(states=("claimed",)), 1)

            until(lambda: runner.run(is_drained()), BUSY_S, "the nodes are drained")
            super()._disable_jobs()
            for member in self.members:
                runner.run(store.resume(member.name))
            runner.run(store.close())

    def close(self) -> None:
        """Stop everything and clean up."""
        for member in self.members:
            if member.alive():
                self.cut_power(member)
        super().close()
        for proxy in self._proxies:
            proxy.close()


def processes(member: Member) -> list[psutil.Process]:
    """Return the processes of a machine; the node is the last."""
    assert member.process is not None
    node = psutil.Process(member.process.pid)
    return [*node.children(recursive=True), node]


def _is_rqlite(process: psutil.Process) -> bool:
    try:
        return bool(process.name() == PROGRAM.name)
    except psutil.NoSuchProcess:
        return False
