"""The public form of a project, for every interface."""

from everbell.domain.projects.project import Project
from everbell.shapes.forms import show
from everbell.shapes.records import (
    ProjectOut,
)


def project(it: Project) -> ProjectOut:
    """Show a project."""
    return show(ProjectOut, it)
