"""Translates the labels of Ofelia, a scheduler for Docker containers. No I/O.

A label has a job's kind, name and key, as in ``ofelia.job-exec.dump.schedule``. A ``job-exec`` runs
a command in a running container, and a ``job-run`` starts a container. Labels can be on the
container that does the work, or on Ofelia's own.

They mean different things in Ofelia 0.3, in 0.4 and in netresearch's fork ("the fork").
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from everbell.compat import ofelia_schedules, ofelia_words
from everbell.domain.machines.containers import Container, OfeliaVersion
from everbell.domain.messages import Do, Message

PREFIX = "ofelia."
CHOICE_HINT = (
    'stop Ofelia, and set containers.ofelia to its version: "0.3" (five fields begin with seconds),'
    ' "0.4" (with minutes) or "netresearch" (with minutes; the user is nobody)'
)
MARKS = ("ofelia.enabled", "ofelia.service")
"""The labels that describe a container, and no job. Ofelia's own image has both."""
_OWN_LABELS = "use the labels everbell.NAME.schedule and everbell.NAME.command"
_SHARED = frozenset({"schedule", "no-overlap", "container", "tty", "privileged"})
_KEYS = {
    "job-exec": _SHARED | {"command", "user", "environment", "working-dir"},
    "job-run": _SHARED,  # as in Ofelia, an existing container runs as it is defined
}
_FORK_KEYS = {key.replace("-", ""): key for key in _KEYS["job-exec"]}


def is_enabled(container: Container) -> bool:
    """Return whether Ofelia would read a container's labels."""
    return container.labels.get("ofelia.enabled") == "true"


def _is_service(container: Container) -> bool:
    """Return whether a container is Ofelia's own."""
    is_marked = container.labels.get("ofelia.service") == "true"
    # Ofelia's image has this label, and labels from an image are only listed in `inherited`.
    return is_marked or "ofelia.service" in container.inherited


def key_of(text: str, version: OfeliaVersion) -> str:
    """Return the usual spelling of a key. The fork also ignores its dashes and underscores."""
    key = text.lower()
    bare = key.replace("-", "").replace("_", "")
    return _FORK_KEYS.get(bare, key) if version == "netresearch" else key


def scope_of(container: Container, kind: str, version: OfeliaVersion) -> str:
    """Return the scope in which Ofelia keeps one job of each name; "" = the whole machine."""
    if version == "netresearch" and kind == "job-exec":
        # `service` is PROJECT/SERVICE, and the fork ignores the project.
        return container.service.partition("/")[2] or container.name
    return ""


def to_program(
    container: Container, kind: str, keys: Mapping[str, str], version: OfeliaVersion
) -> dict[str, Any]:
    """Return what a job runs, as fields of its action.

    Raises ValueError if the job is invalid, or would reach beyond its container.
    """
    if kind not in _KEYS:
        raise ValueError(
            Message(t"{kind:.60} is not supported; create that job with `{Do('job create')}`")
        )
    if "image" in keys and kind == "job-run":
        raise ValueError("`image` is not supported; define a service in Compose, and label it")
    if _is_true(keys, "privileged"):
        raise ValueError("`privileged` is not supported")

    # The key `container` names where a job runs, and we refuse any container but this one. However,
    # 0.3 and 0.4 ignore that key in a job-exec on an ordinary container (enabled, and not Ofelia's
    # own), so there it may have any value.
    is_ordinary = is_enabled(container) and not _is_service(container)
    has_choice = kind == "job-run" or version == "netresearch" or not is_ordinary
    if has_choice and keys.get("container", container.name) != container.name:
        other = f"{keys['container']:.100}"
        raise ValueError(f"another container is not supported; on {other}, {_OWN_LABELS}")
    if kind == "job-run":
        return {}

    argv = ofelia_words.split(keys.get("command", ""))
    if not argv:
        raise ValueError("`command` is missing")
    action: dict[str, Any] = {"argv": argv, "env": _variables(keys.get("environment"))}
    user = keys.get("user") or ("nobody" if version == "netresearch" else "root")
    # In the fork, the user `default` means the container's own user.
    if (version, user) != ("netresearch", "default"):
        action["user"] = user
    if keys.get("working-dir"):
        action["cwd"] = keys["working-dir"]
    return action


def to_fields(
    container: Container, kind: str, keys: Mapping[str, str], version: OfeliaVersion
) -> dict[str, str]:
    """Return the other keys of a job as those of Everbell's labels.

    Raises ValueError if that version didn't run the job, or ran it differently.
    """
    if version != "netresearch":
        # On Ofelia's own container, 0.3 and 0.4 need `container` to know where a job runs. On other
        # containers, they don't read a job-run.
        is_run_here = "container" in keys if _is_service(container) else kind != "job-run"
        if not is_run_here:
            raise ValueError(f"Ofelia {version} doesn't run this job here; {_OWN_LABELS}")
        if kind == "job-exec" and keys.get("working-dir"):
            raise ValueError(f"Ofelia {version} ignores `working-dir`; remove it")
    fields = {"overlap": "skip" if _is_true(keys, "no-overlap") else "allow"}
    if "schedule" in keys:
        fields |= ofelia_schedules.translate(keys["schedule"], version)
    return fields


def ignored(kind: str, keys: Mapping[str, str]) -> Iterator[str]:
    """Yield the keys of a job that have no effect here, such as those for mail."""
    yield from (key for key in sorted(keys) if key not in _KEYS[kind])
    if kind == "job-exec" and _is_true(keys, "tty"):
        yield "tty"


def _is_true(keys: Mapping[str, str], key: str) -> bool:
    value = keys.get(key, "").lower()
    if value not in {"", "0", "f", "false", "1", "t", "true"}:
        raise ValueError(f"`{key}` is neither true nor false")
    return value in {"1", "t", "true"}


def _variables(text: str | None) -> dict[str, str]:
    """Read one ``NAME=value``, or a JSON array of them."""
    pairs = [text] if text else []
    with contextlib.suppress(msgspec.MsgspecError, RecursionError):
        pairs = msgspec.json.decode(text or "", type=list[str])
    if not all("=" in pair for pair in pairs):
        raise ValueError('`environment` is not like A=1 or ["A=1", "B=2"]')
    return dict(pair.split("=", 1) for pair in pairs)
