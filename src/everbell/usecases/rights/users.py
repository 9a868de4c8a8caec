"""The users who lack some rights, now or in the past. They may know URLs that they once saw."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from everbell.domain.job import Rights
from everbell.domain.records import SCOPES, Credential, Scope
from everbell.domain.remembered import FOREVER_US, topic
from everbell.domain.rights.access import ROLES, parse_rule
from everbell.domain.rights.rights import has_scope, rights_of
from everbell.ports.store import Page, Store


class User(NamedTuple):
    """A key, a person, or the people of an access rule."""

    scopes: Collection[Scope]
    is_bound: bool

    @property
    def rights(self) -> Rights:
        """The most that a job may take which this user controls."""
        return rights_of(self.scopes, bound=self.is_bound)

    @property
    def is_limited(self) -> bool:
        """Whether the user controls some jobs, but not all."""
        return self.rights < Rights.ANY_USER and self.has("run", "write")

    def has(self, *scopes: Scope) -> bool:
        """Return whether the user has one of the scopes."""
        return any(has_scope(self.scopes, scope, bound=self.is_bound) for scope in scopes)


async def remember(store: Store, it: Credential) -> None:
    """Record for good that someone has had the scopes of a credential. Raises StoreError.

    Call this before a session begins, and before a credential loses scopes or is removed.
    """
    if User(it.scopes, it.project_id is not None).is_limited:
        await store.remember(
            topic("users", it.project_id or 0), " ".join(it.scopes), b"", FOREVER_US
        )


async def limited_users(store: Store, access: Sequence[str], project_id: int) -> list[User]:
    """Return the present and former users of a project who lack some rights.

    ``access`` are the access rules. A revoked key keeps its row, so it counts too.
    """
    keys, _ = await store.list_credentials(Page(limit=1_000_000))
    people, _ = await store.list_credentials(Page(limit=1_000_000), "person")
    users = [
        User(key.scopes, key.project_id is not None)
        for key in (*keys, *people)
        if key.project_id in {None, project_id}
    ]
    own = topic("users", project_id)
    for scope, names, _value in await store.recall([topic("users", 0), own]):
        users.append(User([it for it in SCOPES if it in names.split()], scope == own))
    if rules := [parse_rule(text) for text in access]:
        found, _ = await store.list_projects((project_id,), Page(limit=1))
        known = {"", *(name for it in found for name in (it.name, it.uuid))}
        users += [User(ROLES[it.role], bool(it.project)) for it in rules if it.project in known]
    return [it for it in users if it.is_limited]
