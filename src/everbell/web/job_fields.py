"""Converts between the text fields of the job form and a job as the API takes it.

A field that wasn't touched keeps its stored value, so the form loses nothing that it can't show.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from everbell.domain.errors import FieldProblem, UserError, ValidationError
from everbell.domain.fields import MASK
from everbell.domain.job import Action
from everbell.domain.secrets.references import REFERENCE_IN_TEXT
from everbell.domain.shell_words import split_words
from everbell.domain.times import duration_text
from everbell.serving.json_text import decode_json
from everbell.web.forms import MAX_FIELD_CHARS

Body = dict[str, Any]
SHELL = ["/bin/sh", "-c"]
_NEEDS_SHELL = re.compile(r"[|&;<>()$`*?~\n]|\s#|\A\w+=")
_QUOTED = re.compile(r"""\\.|'[^']*+'|"(?:[^"\\]++|\\.)*+"?""")
_THEN = re.compile(r"(.+?)(?: on (success|failure|always))?(?: after (\d\S*))?")
_PROCESSES = ("command", "script")
_PROGRAMS = (*_PROCESSES, "container")
_VERBATIM = ("text", "body", "expect_text", "no_text")
MAX_COMMAND_CHARS = 2_097_152
"""By default, Linux starts no program whose arguments and variables are longer than this."""


def pairs_of(text: str, separator: str) -> dict[str, str]:
    """Return the name and value of each line. Raises ValueError."""
    found: dict[str, str] = {}
    for number, line in enumerate(text.split("\n"), 1):
        name, has_value, value = line.partition(separator)
        if line.strip() and not has_value:
            raise ValueError(f"line {number} has no `{separator}` after the name")
        if name.strip() in found:
            raise ValueError(f"line {number} repeats `{name.strip()[:40]}`")
        if has_value:
            found[name.strip()] = value.strip()
    return found


def _needs_shell(text: str) -> bool:
    def unquoted(found: re.Match[str]) -> str:
        is_expanded = found[0].startswith('"') and re.search("[$`]", found[0])
        return "$" if is_expanded else "-"

    return bool(_NEEDS_SHELL.search(_QUOTED.sub(unquoted, REFERENCE_IN_TEXT.sub("-", text))))


def _argv(text: str) -> list[str]:
    """Return a command's arguments; one with pipes, variables or the like runs in a shell."""
    if _needs_shell(text):
        if REFERENCE_IN_TEXT.search(text):
            raise ValueError(
                "runs in a shell, which would execute parts of a secret; put the secret under"
                ' Variables, and write `"$NAME"` here'
            )
        return [*SHELL, text]
    return arguments_of(text)


def arguments_of(text: str) -> list[str]:
    """Return the words of a text, without their quotes. Raises ValueError."""
    try:
        return split_words(text)
    except ValueError:
        raise ValueError("has a quote that isn't closed") from None


def command_text(argv: Sequence[str]) -> str:
    """Return a command as people type it."""
    is_line = len(argv) == 3 and list(argv[:2]) == SHELL and _needs_shell(argv[2])
    return argv[2] if is_line else shlex.join(argv)


def json_of(text: str) -> Any:
    """Return the value of a field with JSON. Raises ValueError."""
    try:
        return decode_json(text.encode(), "this")
    except UserError as error:
        is_plain_text = not text.startswith(("{", "[", '"'))
        hint = "put a text in double quotes" if is_plain_text else error.hint
        raise ValueError(f"{error.message}; {hint}") from None


def _json_text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _number(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]+)?", text):
        raise ValueError("is not a number, such as 2 or 0.5")
    return float(text)


def _whole(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise ValueError("is not a whole number")
    return int(text)


def _followers(text: str) -> list[Body]:
    found = (_THEN.fullmatch(line) for line in _lines(text))
    return [{"job": it[1], "on": it[2] or "success", "delay": it[3] or 0} for it in found if it]


def _follower(it: Body) -> str:
    delay = f" after {duration_text(it['delay'])}" if it["delay"] else ""
    return f"{it['job']} on {it['on']}{delay}"


def _lines(text: str) -> list[str]:
    return [line.strip() for line in text.split("\n") if line.strip()]


def _whole_lines(text: str) -> list[str]:
    """Return lines with their spaces: `` 0 rows`` isn't in ``10 rows``."""
    return [line for line in as_sent(text).split("\n") if line.strip()]


def _codes(text: str) -> list[int]:
    try:
        return [_whole(word) for word in text.replace(",", " ").split()]
    except ValueError:
        raise ValueError("is not a list of exit codes, such as 0, 24") from None


def _check(text: str) -> Any:
    if re.match(r'{\s*"', text):
        return json_of(text)
    if text.startswith(("http://", "https://")):
        return {"kind": "http", "url": text, "method": "GET"}
    return {"kind": "command", "argv": _argv(text)}


def _check_text(it: Body) -> str:
    """Return a check as a command or a URL if that says everything, or else as JSON."""
    text: str = command_text(it["argv"]) if "argv" in it else it.get("url", "")
    if "\n" not in text and len(text) <= MAX_FIELD_CHARS:
        with suppress(ValueError, msgspec.ValidationError):
            if msgspec.convert(_check(text), Action) == msgspec.convert(it, Action):
                return text
    return _json_text(it)


class Field(NamedTuple):
    """A field, its place in the job, and the kinds of action that have it; none = all."""

    path: str
    read: Callable[[str], Any] = str
    write: Callable[[Any], str] = str
    kinds: tuple[str, ...] = ()


def _pairs(path: str, separator: str, *kinds: str) -> Field:
    def write(values: Mapping[str, str]) -> str:
        return "\n".join(f"{name}{separator}{value}" for name, value in values.items())

    return Field(path, lambda text: pairs_of(text, separator.strip()), write, kinds)


def _words(path: str, *kinds: str) -> Field:
    return Field(path, lambda text: _lines(text.replace(",", "\n")), ", ".join, kinds)


def _switch(path: str, word: str, *kinds: str, means: bool = True) -> Field:
    """Return a field that has a word for the value that isn't the default."""
    return Field(path, lambda _: means, lambda value: word if value == means else "", kinds)


def _unless_empty(write: Callable[[Any], str]) -> Callable[[Any], str]:
    return lambda value: write(value) if value else ""


def _retried_text(states: Sequence[str]) -> str:
    return "" if len(set(states)) > 1 else next(iter(states), "none")


FIELDS = {
    "name": Field("name"),
    "description": Field("description"),
    "argv": Field("action/argv", _argv, command_text, ("command", "container")),
    "container": Field("action/container", kinds=("container",)),
    "service": Field("action/service", kinds=("container",)),
    "url": Field("action/url", kinds=("http",)),
    "method": Field("action/method", kinds=("http",)),
    "headers": _pairs("action/headers", ": ", "http"),
    "body": Field("action/body", kinds=("http",)),
    "text": Field("action/text", kinds=("script",)),
    "function": Field("action/function", kinds=("python",)),
    "driver": Field("action/driver", kinds=("queue",)),
    "grace": Field("action/grace", str, duration_text, ("external",)),
    "cwd": Field("action/cwd", kinds=_PROGRAMS),
    "user": Field("action/user", kinds=_PROGRAMS),
    "umask": Field("action/umask", kinds=_PROCESSES),
    "background": _switch("action/keep_background", "keep", *_PROCESSES),
    "leftovers": Field("leftovers"),
    "env": _pairs("action/env", "=", *_PROGRAMS),
    "data": Field("data", json_of, _json_text),
    "timezone": Field("timezone"),
    "overlap": Field("overlap"),
    "misfire": Field("misfire/policy"),
    "window": Field("misfire/window", str, duration_text),
    "retries": Field("retry/max", _whole),
    "delay": Field("retry/delay", str, duration_text),
    "park_after": Field("on_failure/park_after", _whole),
    "timeout": Field("timeout", str, duration_text),
    "delivery": Field("delivery"),
    "gap": Field("dst/gap"),
    "twice": Field("dst/overlap"),
    "exclude": Field("exclude", _lines, "\n".join),
    "on_day_off": Field("on_day_off"),
    "run_on": Field("run_on"),
    "check": Field("check", _check, _check_text),
    "then": Field("then", _followers, lambda found: "\n".join(map(_follower, found))),
    "needs": Field("needs/jobs", _lines, "\n".join),
    "needs_wait": Field("needs/wait", str, duration_text),
    "codes": Field("expect/codes", _codes, lambda codes: ", ".join(map(str, codes))),
    "min_duration": Field("expect/min_duration", str, duration_text),
    "expect_text": Field("expect/text", _whole_lines, "\n".join),
    "no_text": Field("expect/no_text", _whole_lines, "\n".join),
    "limits": _words("limits"),
    "tags": _words("tags"),
    "success": _words("action/success", "http"),
    "batch": _switch("action/batch", "yes", "http"),
    "format": Field("action/format", kinds=("http",)),
    "interpreter": Field("action/interpreter", kinds=("script",)),
    "script_args": Field("action/args", arguments_of, shlex.join, ("script",)),
    "args": Field("action/args", json_of, _unless_empty(_json_text), ("python",)),
    "kwargs": Field("action/kwargs", json_of, _unless_empty(_json_text), ("python",)),
    "mode": Field("action/mode", kinds=("python",)),
    "message": Field("action/data", json_of, _json_text, ("queue",)),
    "max_length": Field("action/max_length", _whole, kinds=("queue",)),
    "start": Field("start_at"),
    "end": Field("end_at"),
    "anchor": Field("anchor_at"),
    "repeat": _switch("repeat", "no", means=False),
    "enabled": _switch("enabled", "no", means=False),
    "jitter": Field("jitter", str, _unless_empty(duration_text)),
    "week_start": Field("week_start"),
    "max_catch_up": Field("misfire/max_catch_up", _whole),
    "max_running": Field("max_running", _whole),
    "multiplier": Field("retry/multiplier", _number, "{:g}".format),
    "cap": Field("retry/cap", str, duration_text),
    "retry_jitter": Field("retry/jitter", _number, "{:g}".format),
    "retry_on": Field("retry/on", lambda text: [] if text == "none" else [text], _retried_text),
}
MAIN = {kind: name for name, it in reversed(FIELDS.items()) for kind in it.kinds}
"""The first field of each kind of action."""
_MAX_CHARS = {
    **dict.fromkeys(("argv", "script_args", "env", "check"), MAX_COMMAND_CHARS),
    # The rules of jobs allow less than this in each of these lists.
    **dict.fromkeys(("headers", "exclude"), MAX_COMMAND_CHARS),
    # These are plain text or JSON, which are safe to read up to ``api.max_body``.
    **dict.fromkeys(("text", "body", "data", "args", "kwargs", "message"), sys.maxsize),
}
"""The limits of the fields that can be longer than ``MAX_FIELD_CHARS``."""


def refuse_long_text(text: str, max_chars: int) -> None:
    """Raise ValueError if the text of a field is too long to be read."""
    if len(text) > max_chars:
        raise ValueError(f"is {len(text):,} characters long; the limit is {max_chars:,}")


def on_one_line(body: Body) -> Body:
    """Return a job without the values of variables and headers that a line would change."""
    action = dict(body["action"])
    for name in action.keys() & {"env", "headers"}:
        action[name] = {
            key: MASK if re.search(r"[\r\n]|\A\s|\s\Z", value) else value
            for key, value in action[name].items()
        }
    return body | {"action": action}


def texts_of(body: Body) -> dict[str, str]:
    """Return the fields of the form for a job."""
    found = {"kind": body["action"]["kind"]}
    for name, field in FIELDS.items():
        value: Any = body
        for part in field.path.split("/"):
            value = (value or {}).get(part)
        is_its_own = not field.kinds or found["kind"] in field.kinds
        found[name] = field.write(value) if value is not None and is_its_own else ""
    return found


def as_sent(text: str) -> str:
    """Return a text as it comes back from a field with several lines."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _without_line_ends(text: str) -> str:
    return text.replace("\r", "").replace("\n", "")


def changed(body: Body, texts: Mapping[str, str]) -> Body:
    """Return a job with the fields that differ from its own. Raises ValidationError."""
    before, problems = texts_of(body), []
    body, kind = msgspec.json.decode(msgspec.json.encode(body)), texts.get("kind", before["kind"])
    if kind != before["kind"]:
        body["action"] = {"kind": kind}
        before |= {name: "" for name, field in FIELDS.items() if field.kinds}
    for name, field in FIELDS.items():
        text = texts.get(name, before[name])
        # Browsers drop the line ends of a one-line field, and turn CR into LF in the others.
        if (field.kinds and kind not in field.kinds) or as_sent(text) == as_sent(before[name]):
            continue
        is_one_line = "\n" not in text and name not in _VERBATIM
        if is_one_line and _without_line_ends(text) == _without_line_ends(before[name]):
            continue
        if name == "body" and 0 < before[name].count("\r\n") == before[name].count("\n"):
            text = text.replace("\n", "\r\n")  # a multipart body needs them
        *outer, last = field.path.split("/")
        target = body
        for part in outer:
            target[part] = target.get(part) or {}
            target = target[part]
        try:
            # Only now, so that a job with a longer value from elsewhere can still be edited.
            refuse_long_text(text, _MAX_CHARS.get(name, MAX_FIELD_CHARS))
            target.pop(last, None)
            if text.strip():
                target[last] = field.read(text if name in _VERBATIM else text.strip())
        except ValueError as error:
            problems.append(FieldProblem(f"/{field.path}", str(error)))
    if not before["retries"] and "max" not in (body.get("retry") or {"max": 0}):
        # Otherwise, a wait alone would replace the node's default with no retries.
        problems.append(FieldProblem("/retry/max", "is missing"))
    if problems:
        raise ValidationError("the job can't be stored", problems=tuple(problems))
    needs = body.get("needs") or {}
    if not any((body.get("expect") or {}).values()):
        body.pop("expect", None)
    return body | {"retry": body.get("retry") or None, "needs": needs if "jobs" in needs else None}


def field_of(pointer: str, kind: str) -> str:
    """Return the field for a place in a job; "" = the form has none."""
    own = ((name, it) for name, it in FIELDS.items() if not it.kinds or kind in it.kinds)
    return next((name for name, it in own if f"{pointer}/".startswith(f"/{it.path}/")), "")
