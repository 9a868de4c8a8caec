"""Projects: namespaces of jobs."""

from everbell.usecases.projects.projects import (
    DEFAULT_PROJECT,
    TRIES,
    by_ids,
    change,
    create,
    default,
    delete,
    find,
    get,
    list_all,
    make_default,
    named_or_default,
    visible_project_ids,
)

__all__ = [
    "DEFAULT_PROJECT",
    "TRIES",
    "by_ids",
    "change",
    "create",
    "default",
    "delete",
    "find",
    "get",
    "list_all",
    "make_default",
    "named_or_default",
    "visible_project_ids",
]
