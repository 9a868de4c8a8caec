"""The pages behind the entry "Manage" of the navigation."""

from __future__ import annotations

from everbell.usecases.context import Actor


def managed(actor: Actor) -> dict[str, str]:
    """Return the titles of those that a person may open, by path."""
    pages = {"secrets": "Secrets", "limits": "Limits", "projects": "Projects"}
    if actor.has("admin"):
        pages |= {"credentials": "API keys", "sessions": "Sessions", "audit": "Audit log"}
    if actor.has("admin") and actor.project_id is None:
        pages |= {"people": "People", "settings": "Settings"}
    return pages
