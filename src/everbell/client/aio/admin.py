"""Projects, credentials, people, sessions, nodes, agents, the audit log and health."""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any, Literal

import msgspec

from everbell.client.aio.core import AsyncGroup, AsyncPages
from everbell.client.aio.jobs import ProjectRef
from everbell.client.errors import AnswerUnreadable
from everbell.client.records import (
    Agent,
    AuditEntry,
    Cluster,
    Credential,
    Health,
    Hosts,
    Node,
    Person,
    Project,
    Session,
    SigningSecret,
    SignInLink,
)
from everbell.client.wire import Ask, given


class AsyncProjects(AsyncGroup):
    """``client.projects``. ``if_match`` is the ``etag`` of a project from ``get``."""

    async def create(
        self, name: str, *, description: str = "", idempotency_key: str | None = None
    ) -> Project:
        """Create a project. Raises Conflict if the name is taken."""
        body = {"name": name, "description": description}
        ask = Ask("projects_create", body=body, idempotency_key=idempotency_key)
        return await self._core.data(ask, Project)

    def list(
        self, *, limit: int | None = None, offset: int | None = None, cursor: str | None = None
    ) -> AsyncPages[Project]:
        """List projects sorted by id; ``limit`` is the size of a page."""
        ask = Ask("projects_list", query={"limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, Project)

    async def get(self, project: ProjectRef) -> Project:
        """Return a project by id, uuid or name. Raises NotFound."""
        return await self._core.data(Ask("projects_get", project), Project)

    async def replace(
        self, project: ProjectRef, name: str, *, description: str = "", if_match: str | None = None
    ) -> Project:
        """Replace name and description. Raises VersionMismatch."""
        body = {"name": name, "description": description}
        ask = Ask("projects_replace", project, body=body, if_match=if_match)
        return await self._core.data(ask, Project)

    async def change(
        self,
        project: ProjectRef,
        *,
        name: str | None = None,
        description: str | None = None,
        if_match: str | None = None,
    ) -> Project:
        """Change the given fields. Raises VersionMismatch."""
        body = given(name=name, description=description)
        ask = Ask("projects_change", project, body=body, if_match=if_match)
        return await self._core.data(ask, Project)

    async def delete(self, project: ProjectRef, *, if_match: str | None = None) -> None:
        """Delete an empty project. Raises Conflict if it has jobs."""
        await self._core.reply(Ask("projects_delete", project, if_match=if_match))

    async def hosts(self, project: ProjectRef) -> Hosts:
        """Return the private hosts that the project's own keys may call; needs ``admin``."""
        return await self._core.data(Ask("projects_hosts", project), Hosts)

    async def change_hosts(
        self, project: ProjectRef, *, allow: Sequence[str] = (), remove: Sequence[str] = ()
    ) -> Hosts:
        """Allow or remove private hosts, such as ``app:8000``, and return them all."""
        ask = Ask("projects_change_hosts", project, body={"allow": allow, "remove": remove})
        return await self._core.data(ask, Hosts)

    async def secret(self, project: ProjectRef) -> SigningSecret:
        """Return the secret that signs a project's callbacks; needs the scope ``admin``."""
        return await self._core.data(Ask("projects_secret", project), SigningSecret)

    async def rotate_secret(
        self, project: ProjectRef, *, grace: float | None = None
    ) -> SigningSecret:
        """Return a new signing secret. The old one signs too, for ``grace`` seconds (a day)."""
        ask = Ask("projects_rotate_secret", project, body=given(grace=grace))
        return await self._core.data(ask, SigningSecret)


class AsyncCredentials(AsyncGroup):
    """``client.credentials``; needs the scope ``admin``."""

    async def create(
        self,
        *,
        name: str = "",
        scopes: Collection[str] | None = None,
        project: ProjectRef | None = None,
        expires_at: datetime | str | None = None,
        expires_in: float | None = None,
        api_key: str | None = None,
        api_secret: str | None = None,
    ) -> Credential:
        """Create a credential. Only this response contains its secret.

        ``api_key`` and ``api_secret``: those that programs use already, from another server.
        This isn't repeated if the response is lost: find it by name, revoke it, and create another.
        """
        body = given(
            name=name,
            scopes=scopes,
            project=project,
            expires_at=expires_at,
            expires_in=expires_in,
            api_key=api_key,
            api_secret=api_secret,
        )
        return await self._core.data(Ask("credentials_create", body=body), Credential)

    def list(
        self, *, limit: int | None = None, offset: int | None = None, cursor: str | None = None
    ) -> AsyncPages[Credential]:
        """List credentials, without secrets."""
        ask = Ask("credentials_list", query={"limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, Credential)

    async def get(self, credential: int | str) -> Credential:
        """Return a credential, without its secret."""
        return await self._core.data(Ask("credentials_get", credential), Credential)

    async def change(self, credential: int | str, *, scopes: Collection[str]) -> Credential:
        """Replace the scopes of a credential."""
        ask = Ask("credentials_change", credential, body={"scopes": scopes})
        return await self._core.data(ask, Credential)

    async def revoke(
        self, credential: int | str, *, made_keys: Literal["revoke", "keep"] | None = None
    ) -> None:
        """Revoke a credential permanently.

        If keys that it created still work and ``made_keys`` is missing, it is revoked, and
        ``Conflict`` with the code ``made_keys_remain`` names them. Call again with the choice.
        """
        ask = Ask("credentials_revoke", credential, query={"made_keys": made_keys})
        await self._core.reply(ask)

    async def rotate(self, credential: int | str, *, grace: float | None = None) -> Credential:
        """Give a credential a new secret; the old one stays valid for ``grace`` seconds."""
        ask = Ask("credentials_rotate", credential, body=given(grace=grace))
        return await self._core.data(ask, Credential)


class AsyncSessions(AsyncGroup):
    """``client.sessions``: people who are signed in to the dashboard."""

    async def link(self) -> SignInLink:
        """Return a link that signs in once, with the rights of this client's key."""
        return await self._core.data(Ask("sessions_link"), SignInLink)

    def list(
        self, *, limit: int | None = None, offset: int | None = None, cursor: str | None = None
    ) -> AsyncPages[Session]:
        """List sessions and unused links, newest first; needs the scope ``admin``."""
        ask = Ask("sessions_list", query={"limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, Session)

    async def revoke(self, session: int | str) -> None:
        """End a session; needs the scope ``admin``."""
        await self._core.reply(Ask("sessions_revoke", session))


class AsyncPeople(AsyncGroup):
    """``client.people``: those who sign in with a password. For administrators of all projects."""

    async def invite(self, name: str, role: str, *, project: int | str | None = None) -> Person:
        """Add a person; ``link`` of the result lets them choose a password."""
        body = given(name=name, role=role, project=project)
        return await self._core.data(Ask("people_invite", body=body), Person)

    def list(
        self, *, limit: int | None = None, offset: int | None = None, cursor: str | None = None
    ) -> AsyncPages[Person]:
        """List people by name."""
        ask = Ask("people_list", query={"limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, Person)

    async def change(self, person: int | str, *, role: str) -> Person:
        """Give a person another role, which ends their sessions."""
        return await self._core.data(Ask("people_change", person, body={"role": role}), Person)

    async def reset(self, person: int | str) -> Person:
        """End a person's password and sessions; the result has a new ``link``."""
        return await self._core.data(Ask("people_reset", person), Person)

    async def remove(
        self, person: int | str, *, made_keys: Literal["revoke", "keep"] | None = None
    ) -> None:
        """Remove a person. ``made_keys`` works as in ``credentials.revoke``."""
        await self._core.reply(Ask("people_remove", person, query={"made_keys": made_keys}))


class AsyncNodes(AsyncGroup):
    """``client.nodes``."""

    def list(self) -> AsyncPages[Node]:
        """List the nodes of the cluster."""
        return AsyncPages(self._core, Ask("nodes_list"), Node)

    async def drain(self, node: str, *, reason: str = "") -> Node:
        """Stop a node, given by name or id, from taking new runs; running ones finish."""
        return await self._core.data(Ask("nodes_drain", node, body={"reason": reason}), Node)

    async def resume(self, node: str) -> Node:
        """Let a drained node take new runs again."""
        return await self._core.data(Ask("nodes_resume", node), Node)

    async def remove(self, node: str) -> None:
        """Remove a dead node. Raises Conflict if it is alive."""
        await self._core.reply(Ask("nodes_remove", node))

    async def cluster(self) -> Cluster:
        """Return how the work is spread over the nodes."""
        return await self._core.data(Ask("cluster_get"), Cluster)


class AsyncAgents(AsyncGroup):
    """``client.agents``; adding and removing needs the scope ``admin`` for all projects."""

    async def add(
        self,
        name: str,
        *,
        labels: Collection[str] | None = None,
        project: ProjectRef | None = None,
        container_jobs: ProjectRef | None = None,
    ) -> Agent:
        """Add an agent. Only this response contains its token. Raises Conflict (name)."""
        body = given(name=name, labels=labels, project=project, container_jobs=container_jobs)
        return await self._core.data(Ask("agents_add", body=body), Agent)

    def list(
        self, *, limit: int | None = None, offset: int | None = None, cursor: str | None = None
    ) -> AsyncPages[Agent]:
        """List agents sorted by name; ``limit`` is the size of a page."""
        ask = Ask("agents_list", query={"limit": limit, "offset": offset, "cursor": cursor})
        return AsyncPages(self._core, ask, Agent)

    async def remove(self, name: str) -> None:
        """Remove an agent; it kills its commands and exits. Raises NotFound."""
        await self._core.reply(Ask("agents_remove", name))


class AsyncAudit(AsyncGroup):
    """``client.audit``; needs the scope ``admin``."""

    def list(
        self,
        *,
        who: str | None = None,
        kind: str | None = None,
        target: int | str | None = None,
        limit: int | None = None,
        cursor: int | str | None = None,
    ) -> AsyncPages[AuditEntry]:
        """List changes, newest first; ``cursor`` is the ``next`` of an earlier page."""
        query = {"who": who, "kind": kind, "target": target, "limit": limit, "cursor": cursor}
        ask = Ask("audit_list", query=query)
        return AsyncPages(self._core, ask, AuditEntry)


class AsyncHealthChecks(AsyncGroup):
    """``client.health``; needs no key."""

    async def live(self) -> Health:
        """Check that the process is running."""
        return await self._core.data(Ask("health_live"), Health)

    async def ready(self) -> Health:
        """Check that the node is ready. Raises ServerFailed if it isn't, after retries."""
        return await self._core.data(Ask("health_ready"), Health)

    async def openapi(self) -> dict[str, Any]:
        """Return the server's description of its API. Raises AnswerUnreadable."""
        reply = await self._core.reply(Ask("openapi"))
        try:
            return msgspec.json.decode(reply.body, type=dict[str, Any])
        except msgspec.DecodeError as error:
            raise AnswerUnreadable(f"the description can't be read: {error}") from error
