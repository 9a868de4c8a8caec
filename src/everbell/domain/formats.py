"""Formats: what the nodes of each release can read in the database. Pure.

A node announces its format with each heartbeat. Nodes that announce none have format 0. They stop a
job for good if it has a field or a value that they don't know, so that must never be stored while
one of them is alive.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

import msgspec

from everbell.domain import job
from everbell.domain.job import Definition, Record
from everbell.domain.records import LIVING, Node
from everbell.domain.references import has_escapes

FORMAT = 1
"""The format of this version. Raise it in each release that can store a new field or value."""

_COMMAND = "cwd env user"
_FORMAT_0: dict[type[Record], str] = {
    Definition: "name action description schedule override exclude timezone start_us end_us"
    " anchor_us repeat jitter_s dst week_start misfire overlap=skip|queue|allow|replace max_running"
    " retry timeout_s on_failure delivery=at_least_once|at_most_once data check then limits tags"
    " owner run_on?",
    job.HttpAction: "url method=GET|POST|PUT|PATCH|DELETE|HEAD headers success batch"
    " format?=everbell|scheduler0",
    job.CommandAction: f"argv {_COMMAND}",
    job.ScriptAction: f"text interpreter args {_COMMAND}",
    job.PythonAction: "function args kwargs mode=auto|thread|inline|subprocess app retired",
    job.QueueAction: "driver data max_length",
    job.ExternalAction: "grace_s url_number",
    job.NotifyAction: "to on=failure|recovered|parked|missed|late|long|skipped|output after jobs"
    " tags per_hour quiet",
    job.Misfire: "policy=skip|latest|all window_s max_catch_up",
    job.Retry: "max delay_s multiplier cap_s jitter on=failed|timed_out",
    job.Dst: "gap=run_after|skip overlap=first|second|both",
    job.OnFailure: "park_after",
    job.Then: "job on=success|failure|always delay_s",
}
"""The fields of format 0, with their choices. Never add to it: whatever isn't here is new.

While such a node is alive, they are all stored, because their defaults differ between releases.
Those with ``?`` are unknown to the first release, and are left out at their default, like new ones.
"""

_NEW_HEADERS = ("content-type", "host", "user-agent")
"""Nodes of format 0 refuse to run a job that sets one of these."""

_FORMAT_0_EXCLUSIONS = 200
_ALWAYS = object()


class _Field(Record, frozen=True):
    """A field: ``omitted`` is the value that isn't stored; no ``choices`` = any value is known."""

    name: str
    key: str
    omitted: Any
    is_new: bool
    choices: tuple[str, ...]


@cache
def _fields(kind: type[Record]) -> tuple[_Field, ...]:
    known = dict(word.partition("=")[::2] for word in _FORMAT_0.get(kind, "").split())
    found = []
    for field in msgspec.structs.fields(kind):
        choices = known.get(field.name, known.get(f"{field.name}?"))
        default = field.default
        if field.default_factory is not msgspec.NODEFAULT:
            default = field.default_factory()
        found.append(
            _Field(
                name=field.name,
                key=field.encode_name,
                omitted=_ALWAYS if field.name in known else default,
                is_new=choices is None,
                choices=tuple(choices.split("|")) if choices else (),
            )
        )
    return tuple(found)


def stored_form(value: Any) -> Any:
    """Return a definition, or a part of it, for nodes of format 0: without unused new fields."""
    if isinstance(value, tuple):
        return value and [stored_form(item) for item in value]
    if not isinstance(value, Record):
        return value
    config = value.__struct_config__
    form = {config.tag_field: config.tag} if config.tag_field else {}
    for field in _fields(type(value)):
        if (item := getattr(value, field.name)) != field.omitted:
            form[field.key] = stored_form(item) if isinstance(item, Record | tuple) else item
    return form


def new_parts(definition: Definition) -> Iterator[str]:
    """Yield each field, kind and value of a definition that format 0 doesn't have."""
    # Imported here: settings and short commands need this module, but no schedules.
    from everbell.domain.schedule.parse import is_phrase

    for text in (definition.schedule, definition.override):
        if text and is_phrase(text):
            yield f"the schedule `{text:.80}` (in words instead of cron)"
    if len(definition.exclude) > _FORMAT_0_EXCLUSIONS:
        yield f"more than {_FORMAT_0_EXCLUSIONS} exclusions"
    if has_escapes(definition):
        yield "the escape `${secret.!`"
    for action in (definition.action, definition.check):
        if isinstance(action, job.HttpAction):
            yield from (f"the header `{name}`" for name in _NEW_HEADERS if action.has_header(name))
    if isinstance(action := definition.action, job.NotifyAction) and any(
        to.startswith("pagerduty://") and "?region=" in to for to in action.to
    ):
        yield "the `region` of PagerDuty"
    yield from _new_fields(definition, "")


def _new_fields(record: Record, path: str) -> Iterator[str]:
    if tag := type(record) not in _FORMAT_0 and record.__struct_config__.tag:
        yield f"the kind `{tag}`"
        return
    for field in _fields(type(record)):
        value, name = getattr(record, field.name), path + field.key
        if field.is_new:
            if value != field.omitted:
                yield f"the field `{name}`"
            continue
        for item in value if isinstance(value, tuple) else (value,):
            if isinstance(item, Record):
                yield from _new_fields(item, f"{name}.")
            elif field.choices and item not in field.choices:
                yield f"the value `{item}` of `{name}`"


def older_nodes(nodes: Iterable[Node], now_us: int, needed: int = FORMAT) -> list[Node]:
    """Return the live nodes whose format is below ``needed``."""
    alive = (node for node in nodes if node.state in LIVING and node.lease_until_us >= now_us)
    return [node for node in alive if node.format < needed and not node.is_agent]
