"""Turns a timer of systemd and its service into jobs, and says what is not carried over."""

from __future__ import annotations

import copy
from datetime import timedelta
from typing import Any, NamedTuple

from everbell.compat.both_days import NotImported, every
from everbell.compat.systemd import conditions, syntax
from everbell.compat.systemd.calendar import translate
from everbell.compat.systemd.losses import left_out
from everbell.compat.systemd.service import PATH, Manager, Service
from everbell.compat.systemd.units import Unit
from everbell.domain.fields import DAY_S
from everbell.domain.jobs.holidays import is_weekdays
from everbell.domain.machines.machines import AT_BOOT

MAX_CALENDARS = 50
LATE_S = 300
"""How late a timer without ``Persistent=`` may run: enough for a restart of the node."""
_FROM_TIMER = {
    "schedule",
    "timezone",
    "action",
    "description",
    "jitter",
    "dst",
    "misfire",
    "enabled",
}


class Imported(NamedTuple):
    """The jobs of one timer, what will differ from systemd, and the service that it starts.

    ``untestable``: why the check of its conditions will fail on this machine.
    """

    bodies: list[dict[str, Any]]
    warnings: list[str]
    service: str
    untestable: str = ""


def import_timer(name: str, manager: Manager, zone: str) -> Imported:
    """Return one job for a timer, or several if one schedule can't hold it. Raises NotImported."""
    units = manager.units
    timer, stem = units.load(name), name.removesuffix(".timer")
    target = manager.expand(timer.last("Unit"), name) or f"{stem}.service"
    if not target.endswith(".service"):
        raise NotImported(f"it starts {target}, which is not a service")
    unit = units.load(target)
    service = Service(unit, manager)
    # systemd never repeats a run after a crash.
    body: dict[str, Any] = {"action": service.action(), "delivery": "at_most_once"}
    tests = [manager.tests("Condition", it) for it in (timer, unit)]
    if all(any("=|" in it for it in own) for own in tests):
        raise NotImported("both the timer and its service have conditions with `|`")
    if tests[0]:
        service.warnings.append("the timer's conditions are tested before each run, not only once")
    if any(tests):
        body["check"] = conditions.check_of([*tests[0], *tests[1]], PATH)
    descriptions = [manager.expand(it.last("Description"), it.name) for it in (unit, timer)]
    body |= {"description": descriptions[0] or descriptions[1]}
    if timeout_s := service.timeout_s():
        body["timeout"] = timeout_s
    if service.codes and body["action"]["kind"] == "command":
        body["expect"] = {"codes": [0, *service.codes]}
    warnings = service.warnings
    schedules = _schedules(timer, zone, warnings)
    if len(schedules) > 1:
        warnings.append(f"it needs {len(schedules)} jobs, which can run at the same time")
    # `@` separates a job from its machine.
    names = [stem.replace("@", "-") + (f"-{n + 1}" if n else "") for n in range(len(schedules))]
    bodies = [
        {"name": own, **copy.deepcopy(body), **when}
        for own, when in zip(names, schedules, strict=True)
    ]
    differences = dict.fromkeys([*warnings, *left_out(timer), *left_out(unit)])
    return Imported(bodies, list(differences), target)


def with_additions(body: dict[str, Any], job: dict[str, Any]) -> dict[str, Any]:
    """Return a timer's body with the other fields of its stored job, which has no defaults."""
    kept = {name: value for name, value in job.items() if name not in _FROM_TIMER}
    if (check := kept.pop("check", None)) and not conditions.tested_by(check):
        body = body | {"check": check}  # a person's own
    if "expect" in body:
        body = body | {"expect": kept.get("expect", {}) | body["expect"]}
    tags = [it for it in job.get("tags", ()) if it != AT_BOOT]
    # Lists of weekdays come from the timer, and dates from people.
    dates = [it for it in job.get("exclude", ()) if not is_weekdays(it)]
    return (kept | body) | {
        "tags": [*body.get("tags", ()), *tags],
        "exclude": [*body.get("exclude", ()), *dates],
        "delivery": job.get("delivery", "at_least_once"),
    }


def _schedules(timer: Unit, zone: str, warnings: list[str]) -> list[dict[str, Any]]:
    """Return the fields that say when each job runs."""
    calendars = timer.all("OnCalendar")
    if len(calendars) > MAX_CALENDARS:
        raise NotImported(f"it has more than {MAX_CALENDARS} OnCalendar= settings, the limit")
    is_persistent = syntax.is_true(timer.last("Persistent"))
    found: list[dict[str, Any]] = []
    for it in translate(calendars, zone):
        found.append({"schedule": it.schedule, "timezone": it.timezone, "exclude": it.exclude})
        if it.exclude:
            warnings.append(f"its weekdays are kept by the exclusion {' '.join(it.exclude)}")
        found[-1] |= {"dst": {"gap": "skip"}} | (
            {} if is_persistent else {"misfire": {"window": LATE_S}}
        )
    spans = {key: timer.all(key) for key in ("OnUnitActiveSec", "OnUnitInactiveSec")}
    intervals = [span for given in spans.values() for span in map(syntax.seconds, given) if span]
    if intervals:  # each run restarts all of them, so only the shortest one ever ends
        found.append(
            {"schedule": every(timedelta(seconds=min(*intervals, 1e10))), "timezone": zone}
        )
        if spans["OnUnitInactiveSec"]:
            warnings.append("OnUnitInactiveSec= now counts from the start of a run, not its end")
    starts = [key for key in ("OnBootSec", "OnStartupSec", "OnActiveSec") if timer.all(key)]
    if starts:
        found = found or [{"schedule": None, "timezone": zone}]
        found[0]["tags"] = [AT_BOOT]
        warnings.append(f"{starts[0]}= becomes a run at each boot, without the delay")
    if not found:
        unknown = ", ".join(f"{key}=" for key in timer.unread() if key.startswith("On"))
        more = f"; not understood: {unknown}" if unknown else ""
        raise NotImported(f"it has no OnCalendar= or other time{more}")
    if jitter_s := syntax.seconds(timer.last("RandomizedDelaySec") or "0"):
        if jitter_s > DAY_S:
            warnings.append("RandomizedDelaySec= is shortened to one day")
        for one in found:
            if one.get("exclude"):
                warnings.append("RandomizedDelaySec= is left out: it could change the weekday")
            else:
                one["jitter"] = min(jitter_s, DAY_S)
    return found
