"""Recognizes the owners under which jobs are copied from other schedulers and from labels."""

from everbell.domain.machines.containers import OWNER_PREFIX

_TIMER_PREFIX = "systemd:"
_CRONTAB_PREFIX = "crontab:"
_PREFIXES = (_CRONTAB_PREFIX, _TIMER_PREFIX, "keiji:", "watch:", OWNER_PREFIX)
_NAMES = frozenset({"scheduler0", "apscheduler", "django-celery-beat"})


def is_importer(owner: str) -> bool:
    """Return whether an owner is that of an import, or of a container's labels."""
    return owner in _NAMES or owner.startswith(_PREFIXES)


def is_imported_timer(owner: str) -> bool:
    """Return whether an owner is that of jobs that were imported from systemd's timers."""
    return owner.startswith(_TIMER_PREFIX)


def is_imported_crontab(owner: str) -> bool:
    """Return whether an owner is that of jobs that were imported from a crontab."""
    return owner.startswith(_CRONTAB_PREFIX)
