"""Finds the job of each line when a crontab is imported again, and keeps what was added to it.

Jobs are in the form of request bodies.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Any

from everbell.compat.crontab.moved import MAX_PAIRS, TAG, command_words
from everbell.domain.jobs.shell_arguments import WITH_INPUT
from everbell.domain.machines.machines import AT_BOOT

Body = Mapping[str, Any]
_WORD = re.compile(r"\w+")
_SET_ONCE = ("umask", "keep_background")


def _argv(job: Body) -> tuple[str, ...]:
    return tuple(job["action"].get("argv") or ())


def command_of(line: Body) -> str:
    """Return the text that a line gives to its shell."""
    argv = _argv(line)
    return argv[4] if WITH_INPUT in argv else argv[2]


def _words(job: Body) -> frozenset[str]:
    argv = _argv(job)
    text = " ".join(argv[4:] if WITH_INPUT in argv else argv[2:])
    return frozenset(_WORD.findall(" ".join(command_words(text))))


def _unchanged(job: Body) -> Hashable:
    return _argv(job), job.get("schedule"), job["action"].get("user"), job["timezone"]


def _variables(job: Body) -> Hashable:
    return frozenset((job["action"].get("env") or {}).items()), job.get("jitter") or 0


_KEYS: tuple[Callable[[Body], Hashable], ...] = (
    lambda job: (_argv(job), job.get("schedule"), _variables(job)),
    lambda job: (_argv(job), job.get("schedule")),
    lambda job: (_argv(job), job["action"].get("user"), _variables(job)),
    lambda job: (_argv(job), job["action"].get("user")),
    _argv,
)


def match_lines(
    lines: Sequence[Body],
    jobs: Sequence[Body],
    recorded_names: Mapping[int, str] | None = None,
    reserved: Collection[str] = (),
) -> dict[int, str]:
    """Return the name of each line's job, by the index of the line. New lines have none.

    ``recorded_names`` come from a move. Unchanged lines get their jobs next, then lines with a new
    time, then edited commands. Other moved jobs only match an unchanged line.
    Among identical lines, the variables decide. ``reserved`` jobs have a line that is switched off.
    """
    matched = dict(recorded_names or {})
    taken = {*matched.values(), *reserved}
    free = {job["name"]: job for job in jobs if job["name"] not in taken}

    def match_equal(key: Callable[[Body], Hashable]) -> None:
        waiting: dict[Hashable, list[str]] = {}
        for name, job in free.items():
            waiting.setdefault(key(job), []).append(name)
        for index, line in enumerate(lines):
            if index in matched:
                continue
            if names := waiting.get(key(line)):
                name = line["name"] if line["name"] in names else names[0]
                matched[index] = name
                names.remove(name)
                del free[name]

    match_equal(lambda job: (_unchanged(job), _variables(job)))
    match_equal(_unchanged)
    free = {name: job for name, job in free.items() if TAG not in job.get("tags", ())}
    for key in _KEYS:
        match_equal(key)
    edited = {index: line for index, line in enumerate(lines) if index not in matched}
    for index, name in _similar(edited, free):
        if index not in matched and name in free:
            matched[index] = name
            del free[name]
    match_equal(lambda job: job["name"])
    return matched


def _similar(lines: Mapping[int, Body], jobs: Mapping[str, Body]) -> list[tuple[int, str]]:
    """Return the lines and jobs that share enough words, the most similar first."""
    if len(lines) * len(jobs) > MAX_PAIRS:
        return []
    stored = {name: _words(job) for name, job in jobs.items()}
    pairs = []
    for index, line in lines.items():
        words = _words(line)
        for name, job in jobs.items():
            score = len(words & stored[name]) / max(len(words), len(stored[name]), 1)
            if line["schedule"] == job.get("schedule"):
                score += 0.25
            if line.get("description") and line["description"] == job.get("description"):
                score += 0.5
            if score >= 0.75:
                pairs.append((-score, index, name))
    return [(index, name) for _, index, name in sorted(pairs)]


def merged(line: Body, job: Body, *, has_delivery: bool) -> dict[str, Any]:
    """Return a line's body with the fields of its stored job that a crontab can't set.

    ``job`` has no default values. ``has_delivery``: the import asks for the line's ``delivery``.
    """
    body = {**job, **line}
    body["tags"] = [*line.get("tags", ()), *(tag for tag in job.get("tags", ()) if tag != AT_BOOT)]
    # Without a umask, the job predates cron's settings, and its values are not a person's choice.
    is_current = bool(job["action"].get("umask"))
    if is_current:
        body["action"] = {
            name: value for name, value in line["action"].items() if name not in _SET_ONCE
        }
        body["action"] |= {
            name: value for name, value in job["action"].items() if name in _SET_ONCE
        }
    if not has_delivery and (is_current or job.get("retry")):
        body["delivery"] = job.get("delivery", "at_least_once")
    return body
