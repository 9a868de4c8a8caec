"""Finds the credentials that end with a project."""

from __future__ import annotations

from everbell.domain.projects.project import Project
from everbell.domain.rights.credentials import Credential, CredentialKind
from everbell.ports.store import Page
from everbell.usecases.context import Services


async def credentials_of(services: Services, project: Project) -> list[Credential]:
    """Return the keys, agents and people of a project that aren't revoked."""
    kinds: tuple[CredentialKind, ...] = ("key", "agent", "person")
    of_project = []
    for kind in kinds:
        credentials, _ = await services.store.list_credentials(Page(limit=1_000_000), kind)
        of_project += [
            credential for credential in credentials if credential.project_id == project.id
        ]
    return [credential for credential in of_project if not credential.archived]
