"""Reads which project an advised command has to name."""

from everbell.domain.projects.hints import hint_project
from everbell.ports.store import DefinitionStore, Page


async def read_hint_project(store: DefinitionStore, project_id: int) -> str:
    """Return the ``hint_project``; "" if the project is gone. Raises StoreError.

    All projects count, because an alert or a hint may be passed on to someone who sees them all.
    """
    projects, project_count = await store.list_projects(None, Page(limit=1))
    if projects and projects[0].id != project_id:
        projects, _ = await store.list_projects((project_id,), Page(limit=1))
    return hint_project(projects[0].name, project_count) if projects else ""
