"""What every use case needs, and the actor that it works for."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from everbell.config.schema import Settings
from everbell.domain.digits import whole_number
from everbell.domain.errors import ConflictError, ForbiddenError, NotFoundError
from everbell.domain.fields import DAY_S
from everbell.domain.health.server import ServerProblem
from everbell.domain.job import Action, Definition, Job, Record, Rights
from everbell.domain.projects.project_use import ProjectUse
from everbell.domain.records import SCOPES, Scope
from everbell.domain.rights.rights import has_scope, own_rights, rights_of
from everbell.domain.run import Run
from everbell.ports.agents import Dispatch
from everbell.ports.clock import Clock, Entropy
from everbell.ports.identity import IdentityProvider
from everbell.ports.observer import Change, Hints
from everbell.ports.primaries import Primaries
from everbell.ports.store import Store
from everbell.usecases.offload import InPlace, Offload
from everbell.usecases.recent import Recent

if TYPE_CHECKING:  # it loads the parser of schedules, which short commands don't need
    from everbell.domain.jobs.gap_warning import GapWarning


class VersionMismatch(ConflictError):
    """The caller's version of the job is outdated."""

    code = "version_mismatch"
    status = 412


class NoHints:
    """For processes without an engine: changes are found by polling the store."""

    def changed(self, change: Change) -> None:
        """Do nothing."""


class AgentDesk(NamedTuple):
    """What serves agents. The ``store`` is the node's own: that for requests may be behind."""

    dispatch: Dispatch
    store: Store


@dataclass(frozen=True, slots=True)
class Services:
    """The dependencies of all use cases. ``checks`` has one check per kind of action.

    ``secret_key`` keys the hashes of credentials; it never leaves the process. The first of the
    ``encryption_keys`` encrypts secrets, or the ``secret_key`` if there is none. ``counts`` caches
    when (monotonic, s) a project's jobs were counted, and how many there are at most.
    ``new_alerts``: how many alerts of each project are being stored.
    ``stored_per_day`` and ``stored_per_second`` count the bytes of jobs that a project's own keys
    store. ``on_ping`` is called after a ping was stored. ``offload`` runs long computations;
    ``background`` returns one for a step of work that outlasts its request, see ``recent``.
    ``warn`` receives each warning about a change: an interface shows it, or else it is logged.
    ``warn_of_gap``, if set, receives the warning about a doubled or dropped run instead.
    ``own_problems`` returns what is wrong with this process or its disk, without the database.
    ``primaries`` is set if the URL of the database lists several hosts.
    """

    store: Store
    clock: Clock
    entropy: Entropy
    settings: Settings
    secret_key: bytes
    encryption_keys: tuple[bytes, ...] = ()
    checks: Mapping[str, Callable[[Action], None]] = field(default_factory=dict)
    hints: Hints = field(default_factory=NoHints)
    on_ping: Callable[[], None] = lambda: None
    counts: dict[int, tuple[float, int]] = field(default_factory=dict)
    new_alerts: Counter[int] = field(default_factory=Counter)
    stored_per_day: ProjectUse = field(default_factory=lambda: ProjectUse(DAY_S))
    stored_per_second: ProjectUse = field(default_factory=lambda: ProjectUse(1.0))
    offload: Offload = field(default_factory=InPlace)
    background: Callable[[], Offload] = InPlace
    recent: Recent = field(default_factory=Recent)
    identity: IdentityProvider | None = None
    agent_desk: AgentDesk | None = None
    warn: Callable[[str], None] = logging.getLogger(__name__).warning
    own_problems: Callable[[], list[ServerProblem]] = list
    primaries: Primaries | None = None
    warn_of_gap: Callable[[GapWarning], None] | None = None

    @property
    def keys_of_values(self) -> tuple[bytes, ...]:
        """The keys that decrypt secrets; the first encrypts them."""
        return (*self.encryption_keys, self.secret_key)


class Actor(Record, frozen=True, kw_only=True):
    """The user or program that makes a request. ``project_id`` None = all projects.

    ``address`` and ``request_id`` are for the audit log. ``secret_hash`` is that of the API
    secret that it sent or signed in with, so that its streams and links can end with that secret.
    """

    name: str
    scopes: tuple[Scope, ...]
    project_id: int | None = None
    credential_id: int = 0
    address: str = ""
    request_id: str = ""
    secret_hash: str = ""
    is_person: bool = False

    @property
    def caller(self) -> str:
        """The name for counting limits: all credentials of one project share one."""
        if self.project_id is not None:
            return f"project {self.project_id}"
        return f"credential {self.credential_id}"

    def has(self, scope: Scope) -> bool:
        """Return whether the actor has the scope (``domain.rights.rights.has_scope``)."""
        return has_scope(self.scopes, scope, bound=self.project_id is not None)

    def require(self, scope: Scope) -> None:
        """Raise ForbiddenError unless the actor has the scope."""
        if self.has(scope):
            return
        who = "an administrator"
        if scope == "exec":
            who += " of all projects"
        hint = f"{who} can grant it: everbell credential grant {self.credential_id} {scope}"
        if self.is_person:
            hint = f"ask {who} for a role that has it"
        raise ForbiddenError(f"this credential lacks the scope {scope!r}", hint=hint)

    @property
    def rights(self) -> Rights:
        """The rights of the actor over the jobs that it sees (``domain.rights``)."""
        return rights_of(self.scopes, bound=self.project_id is not None)

    def require_rights(self, needed: Rights) -> None:
        """Raise ForbiddenError unless the actor has these rights."""
        if needed > Rights.ORDINARY:
            self.require("exec")
        if needed > self.rights:
            raise ForbiddenError(
                "a credential of one project can't decide what a command with its own `user` does,"
                " or a job in a container",
                hint="leave `user` out (`import crontab --as-node`), or ask an administrator",
            )

    def require_for(self, ordinary: Scope, *definitions: Definition) -> None:
        """Raise ForbiddenError unless the actor may decide what these jobs do, without followers.

        ``ordinary`` is the scope that is enough for HTTP callbacks.
        """
        needed = max(map(own_rights, definitions), default=Rights.ORDINARY)
        if needed == Rights.ORDINARY:
            self.require(ordinary)
        self.require_rights(needed)

    def may_change(self, definition: Definition) -> bool:
        """Return whether the actor may decide what this job does, without its followers."""
        return self.has("write") and own_rights(definition) <= self.rights

    def require_all_projects(self, what: str) -> None:
        """Raise ForbiddenError if the actor is bound to one project."""
        if self.project_id is not None:
            raise ForbiddenError(
                f"a credential bound to one project can't {what}",
                hint="use a credential that is not bound to a project",
            )

    def sees(self, project_id: int) -> bool:
        """Return whether the actor may see this project."""
        return self.project_id is None or self.project_id == project_id

    @property
    def project_ids(self) -> tuple[int, ...] | None:
        """The filter for lists; None = no filter."""
        return None if self.project_id is None else (self.project_id,)


LOCAL = Actor(name="local", scopes=SCOPES)
"""The process itself: the command line and Django's admin, which have their own login."""

MACHINES = Actor(name="everbell", scopes=SCOPES)
"""Everbell itself, when it updates the copies of jobs that run on each machine."""


def missing(kind: str, key: object) -> NotFoundError:
    """Return the same error for things that don't exist and things that the actor may not see."""
    return NotFoundError(f"no {kind} {str(key)[:80]!r}", hint=f"list them with GET /{kind}s")


def as_key(text: int | str) -> int | str:
    """Parse the key of a record: an integer is an id; other text is a uuid, name or key."""
    if isinstance(text, int):
        return text
    number = whole_number(text)
    return text if number is None else number


def require_on(actor: Actor, scope: Scope, record: Job | Run) -> None:
    """Raise ForbiddenError without the scope, NotFoundError for the records of another project."""
    actor.require(scope)
    if not actor.sees(record.project_id):
        raise missing("job" if isinstance(record, Job) else "run", record.id)
