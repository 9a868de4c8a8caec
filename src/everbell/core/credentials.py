"""Reads all stored credentials of one kind, including the revoked ones. There are few."""

from typing import Literal, cast

from everbell.domain.rights.credentials import (
    AgentCredential,
    ApiKey,
    Credential,
    CredentialKind,
    PersonCredential,
    SessionCredential,
)
from everbell.ports.job_filter import WHOLE
from everbell.ports.store import DefinitionStore


async def all_of_kinds(store: DefinitionStore, *kinds: CredentialKind) -> list[Credential]:
    """Return the credentials of these kinds, each kind sorted by id."""
    credentials: list[Credential] = []
    for kind in kinds:
        of_kind, _ = await store.list_credentials(WHOLE, kind)
        credentials += of_kind
    return credentials


async def all_keys(store: DefinitionStore) -> list[ApiKey]:
    """Return the API keys."""
    return cast("list[ApiKey]", await all_of_kinds(store, "key"))


async def all_people(store: DefinitionStore) -> list[PersonCredential]:
    """Return the people who sign in with a password."""
    return cast("list[PersonCredential]", await all_of_kinds(store, "person"))


async def all_agents(store: DefinitionStore) -> list[AgentCredential]:
    """Return the agents."""
    return cast("list[AgentCredential]", await all_of_kinds(store, "agent"))


async def all_sessions(
    store: DefinitionStore, *kinds: Literal["session", "link"]
) -> list[SessionCredential]:
    """Return the sessions, the sign-in links, or both."""
    return cast("list[SessionCredential]", await all_of_kinds(store, *kinds))
