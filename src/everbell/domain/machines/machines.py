"""Selects the machines that run a job. Pure.

``run_on`` of a job is one of

- empty: any node runs it,
- a label such as ``host=web1`` or ``role=db``: any node with that label runs it,
- ``each``, or ``each role=db``: every machine, or every machine with that label, runs it.

Nodes also use labels to report facts about themselves, such as their user. Most of this module
reads those. An *agent*, which runs commands without access to the database, has labels too.
"""

import hashlib
import re
from collections.abc import Collection, Iterable

MAX_PORT = 65535

_LABEL = r"[A-Za-z0-9_.-]{1,64}=[A-Za-z0-9_.:/-]{1,190}"
LABEL = re.compile(rf"{_LABEL}\Z")
RUN_ON = re.compile(rf"(each|each {_LABEL}|{_LABEL})?\Z")
EACH = "each"
ALONE = "*"
"""The label of a node whose database can't be used by other machines, such as an SQLite file.
Commands such as the import read it to learn that there can be no node elsewhere."""
USER_LABEL = "user"
"""Label with the user that the node runs as."""
COMMANDS_LABEL = "commands"
"""Label with the user that job commands run as, if it is a different one."""
PROJECT_LABEL = "everbell.project"
"""Label with the id of the only project whose jobs an agent runs."""
CONTAINERS = "containers=yes"
"""Label of a machine that runs jobs in its containers."""
CONTAINER_JOBS_LABEL = "everbell.container-jobs"
"""Label of an agent whose containers may define jobs, with the id of the project for those jobs."""
PROGRAM_LABEL = "everbell.program"
"""Label with the Python program that a node runs, and the version of the program's jobs."""
DIRECTORY_LABEL = "everbell.directory"
"""Label with a digest of the directory of a node that `everbell start` has started."""
SWITCH_LABEL = "everbell.switches-users"
"""Label that says with ``yes`` or ``no`` whether a node can run commands as other users."""
_INTERNAL = (PROJECT_LABEL, CONTAINER_JOBS_LABEL, PROGRAM_LABEL, DIRECTORY_LABEL, SWITCH_LABEL)


def labels_of(host: str, configured: Iterable[str]) -> tuple[str, ...]:
    """Return the labels of a node: its host name, and those from its settings."""
    return tuple(dict.fromkeys((f"host={host}", *configured)))


def host_in(labels: Iterable[str]) -> str:
    """Return the host name from the labels of a node."""
    return _value("host", labels) or "localhost"


def given_labels(labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels from a node's settings, without those that describe its machine."""
    built_in = {"host", USER_LABEL, COMMANDS_LABEL, *_INTERNAL}
    return tuple(label for label in labels if label.partition("=")[0] not in built_in)


def visible_labels(labels: Iterable[str]) -> list[str]:
    """Return the labels that a list of nodes shows, without those that only Everbell reads."""
    hidden = {ALONE, *_INTERNAL}
    return [label for label in labels if label.partition("=")[0] not in hidden]


def directory_label(real_path: str) -> str:
    """Return the label of a directory's nodes. A path can have characters that a label can't."""
    digest = hashlib.sha256(real_path.encode("utf-8", "surrogateescape")).hexdigest()
    return f"{DIRECTORY_LABEL}={digest[:12]}"


def has_directory(labels: Iterable[str]) -> bool:
    """Return whether a node reports its directory. An embedded node doesn't."""
    return bool(_value(DIRECTORY_LABEL, labels))


def switches_users(labels: Iterable[str]) -> bool | None:
    """Return whether a node can run commands as other users; None = it doesn't report that."""
    return {"yes": True, "no": False}.get(_value(SWITCH_LABEL, labels))


def has_containers(labels: Collection[str]) -> bool:
    """Return whether a machine may have jobs from the labels of containers."""
    return CONTAINERS in labels or container_jobs_in(labels) is not None


def container_jobs_in(labels: Iterable[str]) -> int | None:
    """Return the project in which an agent's containers create jobs; None = they don't."""
    value = _value(CONTAINER_JOBS_LABEL, labels)
    return int(value) if value.isdecimal() else None


def commands_user(labels: Collection[str]) -> str:
    """Return the user that runs the commands of jobs; "" = the labels don't say."""
    return _value(COMMANDS_LABEL, labels) or _value(USER_LABEL, labels)


def is_isolated(labels: Collection[str]) -> bool:
    """Return whether the job commands run as a different user than the node."""
    return bool(_value(COMMANDS_LABEL, labels))


def exposed_secrets(labels: Collection[str]) -> str:
    """Return why the commands of jobs can read the secrets of a node; "" = they can't."""
    user = commands_user(labels)
    if user == "root":
        return "job commands run as root: they can read and change everything on this machine"
    if user and user == _value(USER_LABEL, labels):
        return f"job commands run as {user}, like the node itself: they can read its secrets"
    return ""


EXPOSED_HINT = (
    "set execution.project_uids or execution.user, unless you trust everyone with exec;"
    " both need a node that runs as root or as the system service"
)


def _value(name: str, labels: Iterable[str]) -> str:
    values = (label.partition("=")[2] for label in labels if label.startswith(f"{name}="))
    return next(values, "")


def label_wanted(run_on: str) -> str | None:
    """Return the label that a machine needs to get a copy of the job, "" = none.

    None = the job doesn't run on each machine.
    """
    word, _, label = run_on.partition(" ")
    return label.strip() if word == EACH else None


def matches(run_on: str, labels: Collection[str]) -> bool:
    """Return whether a node with these labels runs the job."""
    label = label_wanted(run_on)
    wanted = run_on if label is None else label
    return not wanted or wanted in labels
