"""The text of messages to people, as plain text and as HTML."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from html import escape
from shlex import quote
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from everbell.domain.alerts import AlertEvent
from everbell.domain.job import US, Definition
from everbell.domain.run import Run, RunKey
from everbell.domain.times import duration_text, iso
from everbell.domain.why import summarize

LISTED = 20
"""How many events a summary lists; it counts the others."""
_CONTROL = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_PLURAL_VERBS = {
    "failure": "failed",
    "parked": "were parked",
    "recovered": "work again",
    "missed": "missed runs",
    "stalled": "are stalled",
    "late": "are late",
    "skipped": "skipped runs",
    "long": "take much longer than usual",
    "output": "succeeded with output",
}
_SINGULAR_VERBS = {
    "failure": "failed",
    "parked": "was parked",
    "recovered": "works again",
    "missed": "missed a run",
    "stalled": "is stalled",
    "late": "is late",
    "skipped": "skipped a run",
    "long": "takes much longer than usual",
    "output": "succeeded",
}


_RED, _YELLOW, _GREEN = "#c62828", "#e0a000", "#2e7d32"
_COLORS = {
    "recovered": _GREEN,
    "output": _GREEN,
    "late": _YELLOW,
    "long": _YELLOW,
    "skipped": _YELLOW,
}
"""The color of an event in HTML; the others are red."""


class Report(NamedTuple):
    """An event with its run, if that is still stored. ``output``: the end of the run's output.

    ``since_us``: the planned time of the first failure in a row.
    """

    event: AlertEvent
    run: Run | None = None
    definition: Definition | None = None
    output: str = ""
    since_us: int | None = None


class Message(NamedTuple):
    """A message: facts with their names, output, and commands with what they do."""

    title: str
    facts: Sequence[tuple[str, str]] = ()
    output: str = ""
    commands: Sequence[tuple[str, str]] = ()
    events: Sequence[dict[str, Any]] = ()
    link: str = ""

    def text(self) -> str:
        """Return the message as plain text."""
        width = max((len(name) for name, _ in (*self.facts, *self.commands)), default=0) + 2
        parts = [self.title]
        if self.facts:
            parts.append("\n".join(f"{name:{width}}{value}" for name, value in self.facts))
        if self.link:
            parts.append(self.link)
        if self.output:
            lines = "\n".join(f"    {line}" for line in self.output.splitlines())
            parts.append(f"The end of the output:\n\n{lines}")
        if self.commands:
            parts.append("\n".join(f"{name:{width}}{line}" for name, line in self.commands))
        return "\n\n".join(parts) + "\n"

    def html(self) -> str:
        """Return the message as HTML, without images or scripts."""
        mono = "font-family:ui-monospace,Menlo,Consolas,monospace;font-size:13px"
        page = "margin:0;padding:24px;color:#223;font:15px/1.5 system-ui,sans-serif"
        cell = "padding:3px 16px 3px 0;vertical-align:top"

        def table(rows: Sequence[tuple[str, str]], style: str = "") -> str:
            lines = (
                f'<tr><td style="{cell};color:#667">{escape(name)}</td>'
                f'<td style="{cell};{style}">{escape(value)}</td></tr>'
                for name, value in rows
            )
            return f'<table style="border-collapse:collapse;margin:16px 0">{"".join(lines)}</table>'

        kinds = [event["event"] for event in self.events[:1]]
        line = f"border-top:4px solid {_COLORS.get(kinds[0], _RED) if kinds else _GREEN}"
        wrap = "white-space:pre-wrap;word-break:break-word"
        box = f"{mono};background:#f4f5f7;color:#223;padding:12px;{wrap}"
        return "".join(
            (
                '<!doctype html><html lang="en"><head><meta charset="utf-8">',
                '<meta name="viewport" content="width=device-width"></head>',
                f'<body style="{page}"><div style="max-width:640px;padding-top:16px;{line}">',
                f'<h1 style="font-size:20px;margin:0">{escape(self.title)}</h1>',
                table(self.facts) if self.facts else "",
                f'<p><a href="{escape(self.link)}">Open in Everbell</a></p>' if self.link else "",
                f'<pre style="{box}">{escape(self.output)}</pre>' if self.output else "",
                table(self.commands, mono) if self.commands else "",
                "</div></body></html>",
            )
        )


def with_links(message: Message, pages: str) -> Message:
    """Return a message that links to its run, or else to the overview, which is at ``pages``."""
    events = [event | {"url": _page_of(event, pages)} for event in message.events]
    return message._replace(events=events, link=events[0]["url"] if len(events) == 1 else pages)


def _page_of(event: dict[str, Any], pages: str) -> str:
    """Return the page of an event's run; that of its job if the run is not stored."""
    if "state" in event:
        return f"{pages}runs/{event['run']}"
    return f"{pages}jobs/{RunKey.parse(event['run']).job_id}"


def one_event(report: Report, project: str, zone: ZoneInfo) -> Message:
    """Return the message for one event."""
    event, run = report.event, report.run
    facts = [("Project", project)]
    if run is not None and report.definition is not None:
        facts.append(("Result", _result(run, report.definition)))
    elif event.on == "late" or event.is_stall:
        facts.append(("Result", "not started yet"))
    facts.append(
        (
            "No run since" if event.is_stall else "Time",
            _local(RunKey.parse(event.run).slot_us, zone),
        )
    )
    if run is not None and run.started_us:
        took_s = ((run.finished_us or event.at_us) - run.started_us) // US
        if took_s > 0:
            facts.append(("Took" if run.finished_us else "Running for", duration_text(took_s)))
    if report.since_us is not None:
        name = "Failed since" if event.on == "recovered" else "Failing since"
        facts.append((name, _local(report.since_us, zone)))
    where = "" if project == "default" else f" --project {quote(project)}"
    job = quote(event.job)
    commands = []
    if run is not None and run.started_us:
        commands.append(("All output", f"everbell run logs {event.run}"))
    if event.on == "parked" and event.failures:
        commands.append(("Run it again", f"everbell job resolve {job}{where}"))
    elif event.on == "long":
        commands.append(("Stop it", f"everbell run cancel {event.run}"))
    elif event.on in {"failure", "missed"} and not event.is_stall:
        commands.append(("Run it now", f"everbell job run {job}{where}"))
    commands.append(("More", f"everbell why {job}{where}"))
    output = "" if event.on == "recovered" else _readable(report.output)
    return Message(_title(event, run), facts, output, commands, [_data(report)])


def _readable(output: str) -> str:
    """Return output as a terminal shows it: without color codes and overwritten progress bars."""
    lines = (line.rstrip("\r").rpartition("\r")[2] for line in output.split("\n"))
    return _CONTROL.sub("", "\n".join(lines))


def _kind(event: AlertEvent) -> str:
    return "stalled" if event.is_stall else event.on


def _title(event: AlertEvent, run: Run | None) -> str:
    count = event.failures
    if event.on == "failure" and count > 1:
        return f"{event.job} failed {count} times in a row"
    if event.on == "parked" and not count:
        return f"{event.job} was parked: no node can read it"
    if event.on == "parked":
        return f"{event.job} was parked after {count} failures in a row"
    if event.on == "missed" and count > 1:
        return f"{event.job} missed {count} runs"
    if event.on == "late" and run is not None and run.started_us:
        return f"{event.job} started late"
    return f"{event.job} {_SINGULAR_VERBS[_kind(event)]}"


def several_events(
    reports: Sequence[Report], events: Sequence[AlertEvent], project: str, zone: ZoneInfo
) -> Message:
    """Return a summary of ``events``; ``reports`` are about the first of them."""
    jobs = dict.fromkeys((_kind(event), event.job_id) for event in events)
    title = ", ".join(
        f"{count} jobs {_PLURAL_VERBS[on]}" if count > 1 else f"1 job {_SINGULAR_VERBS[on]}"
        for on, count in Counter(on for on, _ in jobs).items()
    )
    facts, outputs = [], []
    for event, run, _, output, _ in reports:
        error = f": {_readable(run.error):.100}" if run is not None and run.error else ""
        facts.append(
            (event.job, f"{_SINGULAR_VERBS[_kind(event)]}, {_local(event.at_us, zone)}{error}")
        )
        if event.on == "output":
            outputs.append(f"{event.job}:\n{_readable(output)}")
    if len(events) > len(reports):
        facts.append(("and", f"{len(events) - len(reports)} more"))
    where = "" if project == "default" else f" --project {quote(project)}"
    commands = [("Failing jobs", f"everbell job list --failing{where}")]
    return Message(
        title, facts, "\n\n".join(outputs), commands, [_data(report) for report in reports]
    )


def _result(run: Run, definition: Definition) -> str:
    state, detail = summarize(run, definition)
    return " ".join((state.replace("_", " ") + detail).split())


def _local(at_us: int, zone: ZoneInfo) -> str:
    return f"{datetime.fromtimestamp(at_us // US, zone):%Y-%m-%d %H:%M:%S %Z}"


def _data(report: Report) -> dict[str, Any]:
    """Return an event for programs."""
    event, run = report.event, report.run
    data = {"event": event.on, "job": event.job, "run": event.run, "at": iso(event.at_us)}
    more = {"failures": event.failures, "output": report.output}
    if event.is_stall:
        more["stalled"] = True
    if run is not None:
        more |= {"state": run.state, "code": run.code, "error": run.error}
    return data | more
