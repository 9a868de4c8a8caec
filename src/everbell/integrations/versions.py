"""Finds out which versions of a program are running, for ``deployment``.

A program is one ``Everbell`` object with its name and project. A version is the set of jobs that
one process of the program declares in its code. During a deployment or a rollback, processes with
different versions use the same database.

Each node announces its version in a label. A peer is a node that announces any version of this
program, including the node of this process.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from everbell.domain.cluster.node import LIVING, Node
from everbell.domain.cluster.programs import program_prefix
from everbell.shapes.job_draft import Draft


class Version(NamedTuple):
    """Hashes of the names, and of the definitions, of the jobs that a process declares."""

    names: str
    definitions: str


class Peer(NamedTuple):
    """A node that runs the program, or has run it."""

    node_id: str
    version: Version
    is_alive: bool


def version_of(drafts: Mapping[str, Draft]) -> Version:
    """Return the version of a process that declares these jobs, by name."""
    names = sorted(drafts)
    definitions = [drafts[name].definition for name in names]
    return Version(_hash(names), _hash(definitions))


def label_of(program: str, project: str, version: Version) -> str:
    """Return the label with which a node announces its version."""
    return f"{_label_prefix(program, project)}{version.names}/{version.definitions}"


def peers_among(nodes: Iterable[Node], program: str, project: str) -> list[Peer]:
    """Return the nodes that announce a version of a program, in the order of their starts."""
    prefix = _label_prefix(program, project)
    peers = []
    for node in sorted(nodes, key=lambda node: (node.started_us, node.id)):
        if node.is_agent:
            continue
        # The state decides, not the lease: after an outage, every lease has expired.
        # A node that only finishes its runs after a restart must not keep removed jobs enabled.
        is_alive = node.state in LIVING and not node.is_finishing
        for label in node.labels:
            if label.startswith(prefix):
                names, _, definitions = label.removeprefix(prefix).partition("/")
                peers.append(Peer(node.id, Version(names, definitions), is_alive))
    return peers


def live_versions(peers: Iterable[Peer]) -> set[Version]:
    """Return the versions that have a live node."""
    return {peer.version for peer in peers if peer.is_alive}


def _label_prefix(program: str, project: str) -> str:
    """Return the part of the label that names the program: readably, and exactly as a hash."""
    return f"{program_prefix(program)}{_hash((program, project))}/"


def _hash(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:8]
