"""The settings of a job in words. The form offers the same words as choices."""

from __future__ import annotations

import msgspec

from everbell.compat.systemd.conditions import tested_by
from everbell.domain.attempts.expect import in_words
from everbell.domain.attempts.settle import NO_LIMIT_S, Defaults, retry_of, timeout_of
from everbell.domain.job import Action, Definition, needed_names
from everbell.web.job_fields import command_text
from everbell.web.words import count, span

KINDS = {
    "http": "Web request",
    "command": "Command",
    "script": "Script",
    "container": "Container",
    "python": "Python",
    "queue": "Queue",
    "external": "Runs elsewhere",
}
OVERLAP = {
    "skip": "Skip the new run",
    "queue": "Wait for its end, then run",
    "allow": "Run beside it",
    "replace": "Stop it and run",
}
MISFIRE = {
    "latest": "Start the latest missed run",
    "all": "Start all missed runs",
    "skip": "Start none of the missed runs",
}
ON_DAY_OFF = {
    "": "Don't move it",
    "previous": "Run on the previous working day",
    "next": "Run on the next working day",
}
LEFTOVERS = {
    "": "As usual",
    "wait": "Wait while they work",
    "stop": "Stop them at once",
    "stop_group": "Stop them at once, except daemons",
}
BACKGROUND = {"": "Stop them after the command", "keep": "Let them continue"}
DELIVERY = {
    "at_least_once": "Start the run again on another node",
    "at_most_once": "Never start the run twice",
}
THEN = {"success": "if it succeeded", "failure": "if it failed", "always": "in any case"}
SHOWN = 2000
"""Maximum characters of a script or another long value."""


def kind_of(action: Action) -> str:
    """Return the name of an action's kind in the API."""
    return str(action.__struct_config__.tag)


def target(action: Action) -> str:
    """Return what an action runs or calls."""
    fields = msgspec.structs.asdict(action)
    if place := fields.get("container") or fields.get("service"):
        return f"{place}: {command_text(fields['argv'])}" if fields["argv"] else place
    if "argv" in fields:
        return command_text(fields["argv"])
    if "url" in fields:
        return f"{fields['method']} {fields['url']}"
    names = ("text", "function", "driver")
    return next((fields[name] for name in names if name in fields), ", ".join(fields.get("to", ())))


def what_it_runs(action: Action) -> tuple[str, str]:
    """Return the name of an action's kind, and the beginning of what it runs or calls."""
    kind = kind_of(action)
    text = target(action)
    return KINDS.get(kind, kind), text if len(text) <= SHOWN else f"{text[:SHOWN]}…"


def policies(it: Definition, defaults: Defaults) -> dict[str, str]:
    """Return what a job does if something isn't as planned, by the name of the field."""
    window = "" if it.misfire.policy == "skip" else f", up to {span(it.misfire.window_s)} late"
    rule = retry_of(it, defaults)
    timeout_s = timeout_of(it, defaults)
    retry = f"Retry {count(rule.max, 'time')}, first after {span(rule.delay_s)}"
    retry = retry if rule.max else "Don't retry"
    if park_after := it.on_failure.park_after:
        retry += f"; stop the job after {count(park_after, 'failure')} in a row"
    return {
        "overlap": OVERLAP[it.overlap],
        "misfire": MISFIRE[it.misfire.policy] + window,
        "retry": retry,
        "timeout": f"Stop after {span(timeout_s)}" if timeout_s < NO_LIMIT_S else "No limit",
        "delivery": DELIVERY[it.delivery],
    }


def of(it: Definition, defaults: Defaults) -> list[tuple[str, str, str]]:
    """Return the settings that aren't defaults: a label, a value to show as code, and words."""
    usual = policies(Definition(name="", action=it.action), defaults)
    said = {
        name: "" if text == usual[name] else text for name, text in policies(it, defaults).items()
    }
    fields = msgspec.structs.asdict(it.action)
    waits = f"waits up to {span(it.needs.wait_s)}" if it.needs else ""
    conditions = tested_by(msgspec.structs.asdict(it.check)) if it.check else []
    found = [
        ("Directory", fields.get("cwd") or "", ""),
        ("User", fields.get("user") or "", ""),
        ("Umask", fields.get("umask") or "", ""),
        ("Background programs", "", BACKGROUND["keep"] if fields.get("keep_background") else ""),
        ("Processes that are left", "", LEFTOVERS[it.leftovers] if it.leftovers else ""),
        ("Body", (fields.get("body") or "")[:SHOWN], ""),
        ("Variables", " ".join(fields.get("env", ()))[:SHOWN], ""),
        ("Schedule", it.schedule or "", ""),
        ("Override", it.override or "", ""),
        ("Holidays", ", ".join(it.exclude)[:SHOWN], ""),
        ("On a day off", "", ON_DAY_OFF[it.on_day_off] if it.on_day_off else ""),
        ("Machines", it.run_on, ""),
        ("Needs", ", ".join(needed_names(it))[:SHOWN], waits),
        ("Conditions", ", ".join(conditions)[:SHOWN], ""),
        ("Check first", target(it.check)[:SHOWN] if it.check and not conditions else "", ""),
        ("Expects", "", in_words(it.expect) if it.expect else ""),
        ("Previous run still active", "", said["overlap"]),
        ("No node was up", "", said["misfire"]),
        ("Fails", "", said["retry"]),
        ("Runs too long", "", said["timeout"]),
        ("Its node dies", "", said["delivery"]),
        ("Shared limits", ", ".join(it.limits), ""),
        *(("Then", one.job, THEN[one.on]) for one in it.then),
        ("From the file", it.owner, ""),
    ]
    return [row for row in found if row[1] or row[2]]
