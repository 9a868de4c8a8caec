"""Finds the credentials that end with a project."""

from __future__ import annotations

from everbell.domain.records import Credential, CredentialKind, Project
from everbell.ports.store import Page
from everbell.usecases.context import Services


async def credentials_of(services: Services, project: Project) -> list[Credential]:
    """Return the keys, agents and people of a project that aren't revoked."""
    kinds: tuple[CredentialKind, ...] = ("key", "agent", "person")
    return [
        it
        for kind in kinds
        for it in (await services.store.list_credentials(Page(limit=1_000_000), kind))[0]
        if it.project_id == project.id and not it.archived
    ]
