"""Lists the users who lack some rights, including those who were removed or have changed roles.

Suppose that Ann lacks the scope ``exec``, and has seen the start URL of a callback. If that job
becomes a command, she could feed it through the URL, even after her account is gone. So
``approval.py`` asks here whether such a user has ever existed, and if so replaces the URL.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from everbell.core.credentials import all_of_kinds
from everbell.domain.remembered import FOREVER_US, topic
from everbell.domain.rights.access import ROLES, parse_rule
from everbell.domain.rights.credentials import Credential
from everbell.domain.rights.levels import SCOPES, Rights, Scope
from everbell.domain.rights.rights import has_scope, rights_of
from everbell.ports.store import DefinitionStore, Page


class User(NamedTuple):
    """A key, a person, or the people of an access rule."""

    scopes: Collection[Scope]
    is_bound: bool
    """Whether the user is limited to one project."""

    @property
    def rights(self) -> Rights:
        """The highest level of jobs that the user controls. ``ANY_USER`` covers all jobs."""
        return rights_of(self.scopes, bound=self.is_bound)

    @property
    def is_limited(self) -> bool:
        """Whether the user controls some jobs, but not all."""
        return self.rights < Rights.ANY_USER and self.has("run", "write")

    def has(self, *scopes: Scope) -> bool:
        """Return whether the user has one of the scopes."""
        return any(has_scope(self.scopes, scope, bound=self.is_bound) for scope in scopes)


async def remember(store: DefinitionStore, credential: Credential) -> None:
    """Record permanently that a user has had a credential's scopes, if they are limited.

    Call this before a session begins, and before a credential loses scopes or is removed.
    Raises StoreError.
    """
    if User(credential.scopes, credential.project_id is not None).is_limited:
        # One row for each project and set of scopes. The project id 0 stands for all projects.
        await store.remember(
            topic("users", credential.project_id or 0), " ".join(credential.scopes), b"", FOREVER_US
        )


async def limited_users(
    store: DefinitionStore, access: Sequence[str], project_id: int
) -> list[User]:
    """Return the present and former users of a project who lack some rights.

    ``access`` are the access rules. A revoked key keeps its row, so it counts too.
    """
    users = [
        User(key.scopes, key.project_id is not None)
        for key in await all_of_kinds(store, "key", "person")
        if key.project_id in {None, project_id}
    ]

    # Add the scopes that `remember` has recorded, for all projects (0) and for this one.
    project_topic = topic("users", project_id)
    for about, names, _value in await store.recall([topic("users", 0), project_topic]):
        users.append(
            User([scope for scope in SCOPES if scope in names.split()], about == project_topic)
        )

    # An access rule counts even if no one has signed in with it. Its project "" means all projects.
    if rules := [parse_rule(text) for text in access]:
        projects, _ = await store.list_projects((project_id,), Page(limit=1))
        spellings = {"", *(name for project in projects for name in (project.name, project.uuid))}
        users += [
            User(ROLES[rule.role], bool(rule.project))
            for rule in rules
            if rule.project in spellings
        ]
    return [user for user in users if user.is_limited]
