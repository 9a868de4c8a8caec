"""The project in the commands that hints suggest. Pure."""

from shlex import quote

DEFAULT_PROJECT = "default"


def hint_project(name: str, project_count: int) -> str:
    """Return the project that hints name; "" for the default project, if it is the only one."""
    return "" if name == DEFAULT_PROJECT and project_count <= 1 else name


def project_flag(project: str | None) -> str:
    """Return `` --project NAME`` for a ``hint_project`` or a typed one; "" without a project."""
    return f" --project {quote(project)}" if project else ""
