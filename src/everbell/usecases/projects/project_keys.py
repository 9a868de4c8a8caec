"""Finds the credentials that end with a project."""

from everbell.core.credentials import all_of_kinds
from everbell.domain.projects.project import Project
from everbell.domain.rights.credentials import Credential
from everbell.usecases.context import Services


async def credentials_of(services: Services, project: Project) -> list[Credential]:
    """Return the keys, agents and people of a project that aren't revoked."""
    credentials = await all_of_kinds(services.store, "key", "agent", "person")
    return [one for one in credentials if one.project_id == project.id and not one.archived]
