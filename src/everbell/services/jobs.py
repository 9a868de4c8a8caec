"""Creates, changes, enables, disables and deletes jobs, and moves their cursors."""

from everbell.domain.jobs.edits import reschedules, restarted
from everbell.usecases.jobs.drafts import check_together
from everbell.usecases.jobs.jobs import (
    MACHINES_MAX,
    Edit,
    change,
    copies,
    create,
    delete,
    find,
    get,
    list_all,
    resolve,
    set_enabled,
)
from everbell.usecases.jobs.next_version import TRIES

__all__ = [
    "MACHINES_MAX",
    "TRIES",
    "Edit",
    "change",
    "check_together",
    "copies",
    "create",
    "delete",
    "find",
    "get",
    "list_all",
    "reschedules",
    "resolve",
    "restarted",
    "set_enabled",
]
