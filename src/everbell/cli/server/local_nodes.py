"""Finds the processes of a directory's nodes, for ``everbell stop`` and ``service uninstall``.

There are two sources. ``find`` asks the database, which lists each node with its host and pid.
``find_by_locks`` reads the lock files that nodes hold in the directory, so it works without the
database. Either way, the process is checked too, because a pid may have been reused.

After a restart, the old node may live on beside the new one until its runs have ended. It is then
*finishing*, and the new one is *current*.
"""

import contextlib
import fcntl
import os
import socket
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NotRequired, ReadOnly, TypedDict

import click
import msgspec
import psutil

from everbell.bootstrap.finishing import finishing_pids
from everbell.bootstrap.started_nodes import StartedNode, identify, started_nodes
from everbell.cli.base import State
from everbell.cli.connection import connect
from everbell.config.addresses import CLUSTER_LOCK
from everbell.config.loader import Loaded
from everbell.domain.cluster.node import FINISHING_ROLE, LIVING
from everbell.domain.machines.machines import directory_label, has_directory

if TYPE_CHECKING:

    class NodeFacts(TypedDict):
        """The fields of the API's node that we use. A lock file shows only some of them."""

        name: ReadOnly[str]
        pid: ReadOnly[int]
        address: ReadOnly[NotRequired[str]]
        version: ReadOnly[NotRequired[str]]
        state: ReadOnly[NotRequired[str]]
        host: ReadOnly[NotRequired[str]]
        roles: ReadOnly[NotRequired[list[str]]]
        labels: ReadOnly[NotRequired[list[str]]]


SEARCH_S = 5.0
"""How long to wait for the database if a lock file has already shown the node."""

Whereabouts = Literal["here", "elsewhere", "ended", "unknown"]


class LocalNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the API shows it, and its process. ``started``: the lock file that showed it."""

    node: NodeFacts
    process: psutil.Process
    started: StartedNode | None = None


class LocalNodes(msgspec.Struct, frozen=True, kw_only=True):
    """The living nodes that a directory's database or lock files list, without agents."""

    current: list[LocalNode]
    """The nodes that run in the directory, except finishing ones."""
    finishing: list[psutil.Process]
    """The old nodes in the directory that only finish their runs."""
    unknown: list[NodeFacts]
    """Nodes on this machine, for which we can't tell whether they run in the directory."""
    others: list[NodeFacts]
    """Nodes in another directory or on another machine."""


def find(cli_state: State, loaded: Loaded, name: str | None = None) -> LocalNodes:
    """Return the nodes with a name; None = all. Raises if the database can't be read."""
    listed: Sequence[NodeFacts]
    if loaded.settings.cluster.members and name in {None, loaded.settings.node.name}:
        listed = _own_member(cli_state, loaded)
    else:
        listed = connect(cli_state, reads=True).call("nodes_list")["data"]
    living = [
        node
        for node in listed
        if node["state"] in LIVING and "agent" not in node["roles"] and name in {None, node["name"]}
    ]

    # The user may have set `node.host` after the node started, so accept the real host name too.
    hosts = {cli_state.host(), socket.gethostname()}
    on_machine = [node for node in living if node["host"] in hosts]
    others: list[NodeFacts] = [node for node in living if node["host"] not in hosts]
    nodes = LocalNodes(current=[], finishing=[], unknown=[], others=others)

    # `locked` has the pids of the nodes whose lock file marks them as finishing. We need both
    # sources: the database shows that state a moment later, and a node may have failed to write
    # its file. A file doesn't name its node, so the database says which pids belong to `name`.
    locked = set(finishing_pids(loaded.directory))
    if name is not None:
        locked &= {node["pid"] for node in on_machine}
    nodes.finishing.extend(_everbell_processes(locked))
    for node in on_machine:
        if node["pid"] not in locked:
            _add(nodes, node, loaded.directory)
    return nodes


def find_in_time(cli_state: State, loaded: Loaded, name: str | None) -> LocalNodes:
    """Return what ``find`` returns or raises. Raises TimeoutError after ``SEARCH_S`` seconds."""
    result: Future[LocalNodes] = Future()
    # With its own context, the thread closes the database, so the command doesn't wait for that.
    context = click.Context(click.get_current_context().command, obj=cli_state)

    def search() -> None:
        try:
            with context:
                nodes = find(cli_state, loaded, name)
            result.set_result(nodes)
        except Exception as error:  # noqa: BLE001  (raised again in the caller's thread)
            result.set_exception(error)

    threading.Thread(target=search, daemon=True).start()
    return result.result(SEARCH_S)


def find_by_locks(loaded: Loaded, name: str | None) -> LocalNodes:
    """Return the nodes with a name that hold a lock file in the directory; None = all.

    ``others`` have another configuration, or their pid isn't valid here.
    """
    nodes = LocalNodes(current=[], finishing=[], unknown=[], others=[])
    # `locked` has the pids of finishing nodes. `recorded` is what each `everbell start` wrote.
    locked = set(finishing_pids(loaded.directory))
    recorded = started_nodes(loaded.directory)
    for started in recorded:
        if name not in {None, started.name}:
            continue
        node: NodeFacts = {
            "name": started.name,
            "pid": started.process.pid,
            "address": started.address,
            "version": started.version,
        }
        process = _process_of(started)
        if process is None or not started.is_configured_by(loaded):
            nodes.others.append(node)
        elif process.pid in locked:
            nodes.finishing.append(process)
        else:
            nodes.current.append(LocalNode(node=node, process=process, started=started))

    # A service's node is forked from a supervisor process, which holds its record. That exits in a
    # restart, so the finishing node has no record, and we know neither its name nor configuration.
    # Include such nodes, unless the user gave a name, or a --config file that doesn't exist.
    is_mistyped = loaded.path is not None and not Path(loaded.path).exists()
    if name is None and not is_mistyped:
        unrecorded = locked - {started.process.pid for started in recorded}
        nodes.finishing.extend(_everbell_processes(unrecorded))
    return nodes


def _process_of(started: StartedNode) -> psutil.Process | None:
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(started.process.pid)
        if identify(process.pid) == started.process and _runs_everbell(process):
            return process
    return None


def _everbell_processes(pids: set[int]) -> list[psutil.Process]:
    processes = []
    for pid in pids:
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(pid)
            if _runs_everbell(process):
                processes.append(process)
    return processes


def _add(nodes: LocalNodes, node: NodeFacts, directory: str) -> None:
    try:
        process = psutil.Process(node["pid"])
        whereabouts = _whereabouts(node, process, os.path.realpath(directory))
    except psutil.NoSuchProcess:
        return
    except psutil.Error:
        nodes.unknown.append(node)
        return
    if whereabouts == "unknown":
        nodes.unknown.append(node)
    elif whereabouts == "elsewhere":
        nodes.others.append(node)
    elif whereabouts == "here" and FINISHING_ROLE in node["roles"]:
        nodes.finishing.append(process)
    elif whereabouts == "here":
        nodes.current.append(LocalNode(node=node, process=process))


def _whereabouts(node: NodeFacts, process: psutil.Process, directory: str) -> Whereabouts:
    if has_ended(process):
        return "ended"
    if not has_directory(node["labels"]):  # it is part of another program
        return "unknown"
    if directory_label(directory) not in node["labels"]:
        return "elsewhere"
    # The pid may have been reused, or be that of a container with this machine's host name.
    return "here" if _runs_everbell(process) else "unknown"


def _runs_everbell(process: psutil.Process) -> bool:
    return "everbell" in " ".join(process.cmdline())


def _own_member(cli_state: State, loaded: Loaded) -> list[NodeFacts]:
    """Return this node of a cluster, if it is running, from its lock in ``cluster.directory``.

    The cluster's database may not answer while other nodes are down, so we don't ask it.
    """
    path = Path(loaded.directory) / loaded.settings.cluster.directory / CLUSTER_LOCK
    with contextlib.suppress(FileNotFoundError, ValueError), path.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            member: NodeFacts = {
                "name": loaded.settings.node.name,
                "state": "up",
                "host": cli_state.host(),
                "pid": int(lock.read()),
                "roles": [],
                "labels": [directory_label(os.path.realpath(loaded.directory))],
            }
            return [member]
    return []


def has_ended(process: psutil.Process) -> bool:
    """Return whether a process has exited."""
    try:
        # Its parent may not have read its exit code yet.
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def pids_with_files_in(directory: Path) -> list[int]:
    """Return the other processes that have a file of a directory open."""
    real = directory.resolve()
    pids = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            paths = (Path(file.path) for file in process.open_files())
            if process.pid != os.getpid() and any(path.is_relative_to(real) for path in paths):
                pids.append(process.pid)
    return pids
