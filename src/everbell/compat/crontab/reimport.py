"""Finds the job of each line when a crontab is imported again, and keeps what was added to it.

Suppose that ``0 3 * * * backup`` was imported, and its job then got a timeout. If the line now says
``0 4 * * * backup``, that job must get the new time and keep its timeout.

Lines and jobs are both in the form of request bodies. Their ``argv`` is one of these::

    [SHELL, "-c", COMMAND]
    ["/bin/sh", "-c", WITH_INPUT, SHELL, COMMAND, INPUT]    if the line has input after a `%`
"""

import re
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from itertools import product
from typing import Any

from everbell.compat.crontab.gone_lines import awaits_line, is_kept
from everbell.compat.crontab.moved import MAX_PAIRS, command_words
from everbell.compat.crontab.names import Line
from everbell.domain.command_checks.pipes import with_kept_pipefail
from everbell.domain.jobs.actions import HOME
from everbell.domain.jobs.shell_arguments import WITH_INPUT
from everbell.domain.jobs.tags import AT_BOOT, tag_facts, without_tag

Body = Mapping[str, Any]
_WORD = re.compile(r"\w+")
# Fields of the action that the first import sets like cron, and that users may then change.
_SET_ONCE = ("umask", "keep_background")


def _argv(job: Body) -> tuple[str, ...]:
    return tuple(job["action"].get("argv") or ())


def line_of(job: Body) -> Line:
    """Return what a line or a job runs, as which user and where."""
    action = job["action"]
    cwd = action.get("cwd") or HOME  # a line without a directory is stored with the home
    return Line(_argv(job), action.get("user") or "", cwd)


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
    """Return what a line gets from the variables above it; ``RANDOM_DELAY`` gives the jitter."""
    return frozenset((job["action"].get("env") or {}).items()), job.get("jitter") or 0


def _unchanged_with_variables(job: Body) -> Hashable:
    return _unchanged(job), _variables(job)


# Ways to match a line whose command is unchanged, in the order in which they are tried.
_KEYS: tuple[Callable[[Body], Hashable], ...] = (
    # The user or the time zone has changed.
    lambda job: (_argv(job), job.get("schedule"), _variables(job)),
    lambda job: (_argv(job), job.get("schedule")),
    # The schedule has changed.
    lambda job: (_argv(job), job["action"].get("user"), _variables(job)),
    lambda job: (_argv(job), job["action"].get("user")),
    # Both have changed.
    _argv,
)


def match_lines(
    lines: Sequence[Body],
    jobs: Sequence[Body],
    recorded_names: Mapping[int, str] | None = None,
    reserved: Collection[str] = (),
) -> dict[int, str]:
    """Return the name of each line's job, by the index of the line. New lines have none.

    It matches in passes, from the most certain to the least. Among identical lines, the variables
    decide.

    The last two arguments come from the record of a *move*, which imports lines and comments them
    out in the crontab. ``recorded_names`` are the matches that this record already gives. The
    ``reserved`` jobs have a line that is still commented out, so they match no other.
    """
    matched = dict(recorded_names or {})
    taken = {*matched.values(), *reserved}
    free = {job["name"]: job for job in jobs if job["name"] not in taken}
    # A job that waits for its line to return comes last, so that no running job loses its line.
    running = [name for name, job in free.items() if not awaits_line(job)]
    waiting = [name for name, job in free.items() if awaits_line(job)]

    def match_equal(key: Callable[[Body], Hashable], among: Iterable[str]) -> None:
        names_by_key: dict[Hashable, list[str]] = {}
        for name in among:
            if name in free:
                names_by_key.setdefault(key(free[name]), []).append(name)
        for index, line in enumerate(lines):
            if index in matched:
                continue
            if names := names_by_key.get(key(line)):
                name = line["name"] if line["name"] in names else names[0]
                matched[index] = name
                names.remove(name)
                del free[name]

    # Unchanged lines.
    for key, group in product((_unchanged_with_variables, _unchanged), (running, waiting)):
        match_equal(key, group)

    # From here on, jobs that are meant to have no line are left out: those with the tag of a move
    # and those that were kept. Unless the record names them, they only match an unchanged
    # line.
    free = {
        name: job
        for name, job in free.items()
        if not (tag_facts(job.get("tags", ())).is_moved or is_kept(job))
    }

    # Lines with an unchanged command.
    for group, changed_key in product((running, waiting), _KEYS):
        match_equal(changed_key, group)

    # Lines with an edited command: by similar words, and finally by the name.
    for group in (running, waiting):
        edited = {index: line for index, line in enumerate(lines) if index not in matched}
        for index, name in _similar(edited, {name: free[name] for name in group if name in free}):
            if index not in matched and name in free:
                matched[index] = name
                del free[name]
        match_equal(lambda job: job["name"], group)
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


def renames_of(bodies: Iterable[Body]) -> dict[str, str]:
    """Return the new names of the jobs that an import renames, by their stored names."""
    return {body["renamed_from"]: body["name"] for body in bodies if "renamed_from" in body}


def follow_renames(body: dict[str, Any], new_names: Mapping[str, str]) -> None:
    """Change a body's ``then`` and ``needs`` to the new names of the jobs that they refer to."""
    if not new_names:
        return
    if links := body.get("then"):
        body["then"] = [link | {"job": new_names.get(link["job"], link["job"])} for link in links]
    if needs := body.get("needs"):
        body["needs"] = needs | {"jobs": [new_names.get(name, name) for name in needs["jobs"]]}


def merged(line: Body, job: Body, *, has_delivery: bool) -> dict[str, Any]:
    """Return a line's body with the fields of its stored job that a crontab can't set.

    ``job`` has no default values. ``has_delivery``: the import asks for the line's ``delivery``.
    """
    body = {**job, **line}
    body["tags"] = [*line.get("tags", ()), *without_tag(job.get("tags", ()), AT_BOOT)]

    # Early versions imported lines without a umask or cron's other settings. Such a job has
    # defaults there that no user chose, so it takes the line's whole action.
    is_current = bool(job["action"].get("umask"))
    if is_current:
        body["action"] = {
            name: value for name, value in line["action"].items() if name not in _SET_ONCE
        }
        body["action"] |= {
            name: value for name, value in job["action"].items() if name in _SET_ONCE
        }

    body["action"] = with_kept_pipefail(body["action"], job["action"])

    # Likewise, such a job takes the line's delivery, unless it has retries, which need
    # at_least_once. That is the default, so `job` doesn't list it.
    if not has_delivery and (is_current or job.get("retry")):
        body["delivery"] = job.get("delivery", "at_least_once")
    return body
