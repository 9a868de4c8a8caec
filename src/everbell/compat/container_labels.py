"""Turns the labels of containers into jobs and problems. Pure.

A label decides when and how something runs in its own container, and nothing else: no other target,
secret, follower, project or machine. Problems quote no command or variable.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from everbell.compat import ofelia
from everbell.domain.machines.containers import GONE_TAG, Container, ContainerList, OfeliaVersion

PREFIX = "everbell."
PREFIXES = (PREFIX, ofelia.PREFIX)
MAX_JOBS = 50
"""Maximum jobs of one container."""
_PLAIN = ("schedule", "timezone", "timeout", "overlap", "description")
_EXPECT = ("ok-codes", "min-duration", "expect-text", "fail-on-text")
KEYS = (*_PLAIN, "command", "user", "retries", "misfire", "tags", *_EXPECT)
_SECRET = re.compile(rb"\$\{\s*secrets?\s*\.", re.IGNORECASE)


class Problem(NamedTuple):
    """What is wrong with some labels, and what to do about it."""

    text: str
    hint: str = ""


class Labeled(NamedTuple):
    """A job of a container. ``place`` names its labels; ``body`` is None if they are invalid."""

    name: str
    place: str
    body: dict[str, Any] | None


def read_labels(listed: ContainerList) -> tuple[list[Labeled], list[Problem]]:
    """Return the jobs of a machine's containers, each with a different name, and the problems."""
    problems: list[Problem] = []
    found = [job for it in listed.containers for job in _jobs(it, listed.ofelia, problems)]
    if not listed.ofelia and (count := sum(map(ofelia.is_enabled, listed.containers))):
        many = "1 container has" if count == 1 else f"{count} containers have"
        problems.append(
            Problem(f"{many} Ofelia's labels, which create no jobs", ofelia.CHOICE_HINT)
        )
    if listed.ofelia and listed.is_ofelia_running:
        problems.append(Problem("Ofelia is running too, so jobs may run twice", "stop it"))
    counts, jobs = Counter(job.name for job in found), dict[str, Labeled]()
    for job in found:
        jobs[job.name] = job
        if counts[job.name] > 1:
            jobs[job.name] = job._replace(body=None)
            text = f"{job.place}: other labels also give the job `{job.name}`"
            problems.append(Problem(text, "rename one of them"))
    return list(jobs.values()), problems


def _jobs(
    container: Container, version: OfeliaVersion, problems: list[Problem]
) -> Iterator[Labeled]:
    owner = container.service or container.name
    groups = defaultdict[str, dict[str, str]](dict)
    has_ofelia = bool(version) and ofelia.is_enabled(container)
    for label, value in sorted(container.labels.items()):
        group, _, key = label.rpartition(".")
        if label.startswith(PREFIX) and group.count(".") != 1:
            hint = "write it like everbell.NAME.schedule, without a dot in NAME"
            problems.append(Problem(f"{owner}: the label {label:.100} is not valid", hint))
        elif label.startswith(PREFIX):
            groups[group][key] = value
        elif has_ofelia and label.startswith(ofelia.PREFIX) and group.count(".") > 1:
            groups[group][key.lower()] = value
    if container.inherited:
        names = ", ".join(container.inherited[:5]) + ", ..." * (len(container.inherited) > 5)
        hint = "to use one, give the container another name or value than its image has"
        problems.append(Problem(f"{owner}: labels of its image are ignored: {names:.500}", hint))
    refusal = None
    if not container.has_image:
        refusal = Problem(
            f"{owner}: its image is gone, so its labels can't be checked", "recreate it"
        )
    elif len(groups) > MAX_JOBS:
        refusal = Problem(f"{owner}: has labels for {len(groups)} jobs", f"at most {MAX_JOBS}")
    problems += [refusal] if refusal else []
    for group, keys in groups.items():
        name = f"{owner.replace('/', '-')}-{group.rpartition('.')[2]}"
        place, body = f"{owner}: {group:.100}", None
        try:
            if refusal is None:
                fields = _fields(container, group, keys, version)
                body = {"name": name, **_body(container, fields)}
        except ValueError as error:
            problems.append(Problem(f"{place}: {error}"))
        if body and group.startswith(ofelia.PREFIX):
            unused = ", ".join(ofelia.ignored(group.split(".")[1], keys))
            problems += [Problem(f"{place}: runs, but ignores {unused:.300}")] if unused else []
        yield Labeled(name, place, body)


def _fields(
    container: Container, group: str, keys: dict[str, str], version: OfeliaVersion
) -> dict[str, Any]:
    """Return the keys of a job in Everbell's names. Raises ValueError."""
    for key in ("command", "user"):
        # Without it, the job would run something else, or as another user.
        if f"{group}.{key}" in container.inherited:
            raise ValueError(f"`{key}` comes from the image")
    if group.startswith(ofelia.PREFIX):
        if group.count(".") != 2:
            raise ValueError("the name of the job has a dot")
        return ofelia.to_fields(container, group.split(".")[1], keys, version)
    if unknown := [key for key in keys if key not in KEYS]:
        raise ValueError(f"unknown key `{unknown[0]:.60}`; the keys are {', '.join(sorted(KEYS))}")
    return dict(keys)


def _body(container: Container, fields: dict[str, Any]) -> dict[str, Any]:
    """Return a job as the API takes it, without its name. Raises ValueError."""
    if "schedule" not in fields:
        raise ValueError("`schedule` is missing")
    target = {"service": container.service} if container.service else {"container": container.name}
    action: dict[str, Any] = {"kind": "container", **target}
    action |= {key: fields[key] for key in ("user", "cwd", "env") if key in fields}
    if "command" in fields:
        try:
            action["argv"] = shlex.split(fields["command"])
        except ValueError:
            raise ValueError("`command` has a quote that isn't closed") from None
        if not action["argv"]:
            raise ValueError("`command` is empty; to start the container, remove that label")
    body: dict[str, Any] = {key: fields[key].strip() for key in _PLAIN if key in fields}
    if "retries" in fields:
        if not re.fullmatch(r"[0-9]{1,9}", fields["retries"].strip()):
            raise ValueError("`retries` is not a whole number")
        body["retry"] = {"max": int(fields["retries"])}
    if "misfire" in fields:
        body["misfire"] = {"policy": fields["misfire"].strip()}
    if expect := _expect(fields):
        body["expect"] = expect
    tags = (tag.strip() for tag in fields.get("tags", "").split(","))
    body |= {"action": action, "tags": [tag for tag in tags if tag and tag != GONE_TAG]}
    # Last, because quotes and escapes can put a reference together.
    if _SECRET.search(msgspec.json.encode(body)):
        raise ValueError("a label can't refer to a secret; use a variable of the container")
    return body


def _expect(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a job's ``expect``. Each line of a text is a rule. Raises ValueError."""
    found: dict[str, Any] = {}
    if "ok-codes" in fields:
        if not re.fullmatch(r"\s*[0-9]{1,3}(\s*,\s*[0-9]{1,3})*\s*", fields["ok-codes"]):
            raise ValueError("`ok-codes` is not a list of exit codes, such as 0, 24")
        found["codes"] = [int(code) for code in fields["ok-codes"].split(",")]
    if "min-duration" in fields:
        found["min_duration"] = fields["min-duration"].strip()
    for key, rule in (("expect-text", "text"), ("fail-on-text", "no_text")):
        if key in fields:
            found[rule] = [line for line in fields[key].splitlines() if line.strip()]
    return found
