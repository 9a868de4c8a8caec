"""Refuses the new parts of a job that can't do what they say, and gives the right spelling. Pure.

What a stored job already has is never refused. Neither is an export or an import.
"""

import json
import shlex
from collections.abc import Iterator
from pathlib import PurePosixPath

from everbell.domain.errors import FieldProblem
from everbell.domain.hint_codes import not_on_pages, restated
from everbell.domain.jobs.actions import Action, CommandAction, ExternalAction, HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.run_values import names_in
from everbell.domain.messages import Message, Text
from everbell.domain.times import duration_text

_OPERATORS = frozenset({"&&", "||"})


def no_effect_problems(
    new: Definition, stored: Definition | None, *, names_grace: bool
) -> Iterator[FieldProblem]:
    """Yield the problems of a valid job. ``names_grace``: its author has given a ``grace``."""
    for pointer, action in actions_of(new):
        before = getattr(stored, pointer.removeprefix("/"), None)
        if names := _unfilled_names(action) - _unfilled_names(before):
            yield _unfilled_problem(pointer, min(names))

    check = new.check
    stored_argv = None if stored is None else getattr(stored.check, "argv", None)
    if isinstance(check, CommandAction) and check.argv != stored_argv:
        yield from _operator_problems(check.argv)

    # Without `grace`, an external job may be meant to only record its pings.
    was_external = stored is not None and kind_of(stored.action).runs_elsewhere
    has_new_grace = names_grace and not was_external
    if isinstance(new.action, ExternalAction) and has_new_grace and not new.active_schedule:
        yield _unwatched_problem(new.action.grace_s)


def _unfilled_names(action: Action | None) -> set[str]:
    return names_in(action) if isinstance(action, HttpAction) and not action.template else set()


def _unfilled_problem(pointer: str, name: str) -> FieldProblem:
    switch: Text = "set `check.template` in a file"
    if pointer == "/action":
        switch = restated(
            "add `--template`, or `template: true` in a file",
            "choose “Fill them in” under “References in the URL, headers and body”",
        )
    hint = Message(t"{switch}; to send the text itself, also write `${{run.!{name}}}`")
    message = f"is off, so `${{run.{name}}}` would be sent as plain text"
    return FieldProblem(f"{pointer}/template", message, hint=hint)


def _operator_problems(argv: tuple[str, ...]) -> Iterator[FieldProblem]:
    """Yield a problem if a check has ``&&`` as an argument. It would err, and let each run pass."""
    operators = _OPERATORS.intersection(argv)
    # ssh gives its arguments to a shell on the other machine.
    if not operators or any(PurePosixPath(word).name == "ssh" for word in argv):
        return
    line = " ".join(word if word in _OPERATORS else shlex.quote(word) for word in argv)
    message = f"runs without a shell, so `{min(operators)}` would be passed on as an argument"
    # The line may be long, or have a reference to a secret, which a shell must not read.
    is_showable = len(line) < 200 and "${" not in line
    argv_text = json.dumps(["sh", "-c", line if is_showable else "..."], ensure_ascii=False)
    yield FieldProblem("/check/argv", message, hint=f"write `{argv_text}`")


def _unwatched_problem(grace_s: float) -> FieldProblem:
    period = duration_text(grace_s, days=False)
    message = "counts from a scheduled time, but the job has no schedule, so no alert would come"
    hint = Message(
        f"give it the schedule of the watched job, or `@every {period}` if pings have no set times",
        not_on_pages(f" (`--every {period}`)"),
        "; to only record its pings, leave the grace out; if another job starts it with `then`,"
        " create that one first",
    )
    return FieldProblem("/action/grace", message, hint=hint)
