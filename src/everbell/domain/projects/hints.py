"""The project in the commands that hints suggest. Pure."""

from __future__ import annotations

from shlex import quote

DEFAULT_PROJECT = "default"


def project_flag(project: str | None, *, names_default: bool = False) -> str:
    """Return `` --project NAME`` for the end of a command; "" if the command needs no project.

    Most installations have only the default project, so hints leave it out. Set ``names_default``
    if the user has chosen the project, or has to: another project may have a job of the same name.
    """
    if not project or (project == DEFAULT_PROJECT and not names_default):
        return ""
    return f" --project {quote(project)}"
