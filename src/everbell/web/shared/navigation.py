"""The pages behind the entry "Manage" of the navigation."""

from everbell.usecases.context import Actor


def managed(actor: Actor) -> dict[str, str]:
    """Return the titles of those that a person may open, by path."""
    pages = {"secrets": "Secrets", "limits": "Limits", "projects": "Projects"}
    if actor.has("admin"):
        pages |= {"credentials": "API keys", "sessions": "Sessions", "audit": "Audit log"}
    if actor.has("admin") and actor.project_id is None:
        pages |= {"people": "People", "settings": "Settings"}
    return pages


def is_page(back: str) -> bool:
    """Return whether a text is a page of the dashboard, written from ``Visit.base`` on."""
    path = back.partition("?")[0]
    is_plain = all(part.replace("-", "").isalnum() for part in path.split("/")) or not path
    return bool(back) and back.isascii() and back.isprintable() and is_plain and len(back) < 2000
