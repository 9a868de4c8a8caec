"""Ofelia's labels, which mean different things in its versions. Pure."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from everbell.domain.machines.containers import Container, OfeliaVersion

PREFIX = "ofelia."
CHOICE_HINT = (
    'stop Ofelia, and set containers.ofelia to its version: "0.3" (five fields begin with seconds),'
    ' "0.4" (with minutes) or "netresearch" (with minutes; the user is nobody)'
)
_SHARED = frozenset({"schedule", "no-overlap", "container", "tty", "privileged"})
_KEYS = {
    "job-exec": _SHARED | {"command", "user", "environment", "working-dir"},
    "job-run": _SHARED,  # as in Ofelia, an existing container runs as it is defined
}
_ZONE = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.*)", re.DOTALL)


def is_enabled(container: Container) -> bool:
    """Return whether Ofelia would read a container's labels."""
    return container.labels.get("ofelia.enabled") == "true"


def to_fields(
    container: Container, kind: str, keys: Mapping[str, str], version: OfeliaVersion
) -> dict[str, Any]:
    """Return the keys of one job as those of Everbell's labels, and ``cwd`` and ``env``.

    Raises ValueError if the job is invalid, or would reach beyond its container.
    """
    if kind not in _KEYS:
        raise ValueError(f"{kind} is not supported; only job-exec, and job-run for this container")
    if "image" in keys and kind == "job-run":
        raise ValueError("`image` is not supported; define a service in Compose, and label it")
    if _is_true(keys, "privileged"):
        raise ValueError("`privileged` is not supported")
    # Except on its own container, Ofelia ignores `container` of a job-exec.
    has_choice = kind == "job-run" or container.labels.get("ofelia.service") == "true"
    if has_choice and keys.get("container", container.name) != container.name:
        raise ValueError("another container is not supported; move the labels to that container")
    found: dict[str, Any] = {"overlap": "skip" if _is_true(keys, "no-overlap") else "allow"}
    if "schedule" in keys:
        found |= _schedule(keys["schedule"].strip(), version)
    if kind == "job-run":
        return found
    if "command" not in keys:
        raise ValueError("`command` is missing")
    user = keys.get("user") or ("nobody" if version == "netresearch" else "root")
    found |= {"command": keys["command"], "user": user, "env": _variables(keys.get("environment"))}
    return found | ({"cwd": keys["working-dir"]} if keys.get("working-dir") else {})


def ignored(kind: str, keys: Mapping[str, str]) -> Iterator[str]:
    """Yield the keys of a job that have no effect here, such as those for mail."""
    return (key for key in sorted(keys) if key not in _KEYS[kind])


def _schedule(text: str, version: OfeliaVersion) -> dict[str, str]:
    zone = {}
    if match := _ZONE.fullmatch(text):
        zone, text = {"timezone": match[1]}, match[2]
    fields = text.split()
    if len(fields) == 5 and not text.startswith("@"):
        fields = [*fields, "*"] if version == "0.3" else ["0", *fields]
    return {"schedule": " ".join(fields), **zone}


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
