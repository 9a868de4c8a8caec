"""Random values for the fields of a job, and for each kind of action."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from support.life.checker.calendar import calendar_of, occurrences
from support.life.checker.record import DAY, Mark
from support.life.targets import CHECK_MARK
from support.life.world import ROLE

PROJECT = "shop"
SECRET = "TOKEN"
LIMIT = "database"
NAMES = ("a", "b", "c", "d", "e")
AGENTS = ("db1", "db2")


def iso(time):
    return datetime.fromtimestamp(int(time), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Draw:
    """The choices of one step by one user. ``job``: the job that it is about, if that exists."""

    def __init__(self, life, chance, user, job, place=0):
        self.place = place
        self.life = life
        self.chance = chance
        self.user = user
        self.job = job
        self.now = life.world.now()
        self.pace = life.plan.pace

    def pick(self, *values):
        return self.chance.choice(values)

    def maybe(self, share=0.5):
        return self.chance.random() < share

    def some(self, **values):
        return {name: value for name, value in values.items() if self.maybe()}

    def marker(self, kind="text", project=PROJECT):
        """Return a text that the record can trace to this user."""
        marks = self.life.record.marks
        marks[name := f"zq{len(marks)}x"] = Mark(kind, self.user, project)
        return name

    def duration(self):
        return self.pick(*self.pace.durations)

    def other(self):
        """Return the name of another job, which may not exist."""
        names = [job.body["name"] for job in self.life.jobs() if job is not self.job]
        return self.pick(*names) if names and self.maybe(0.85) else self.pick(*NAMES)

    def action(self, kinds=None, suffix=""):
        """Return an action that the user may mostly store."""
        kinds = kinds or self.life.plan.kinds
        if self.job and self.job.body["run_on"] and self.maybe(0.8):
            kinds = ["command"]  # agents run nothing else
        allowed = [kind for kind in kinds if kind in ORDINARY or self.user.level or self.maybe(0.1)]
        if self.pace.name == "everything":  # it must not leave out a kind by chance
            used = {name.partition(".")[0] for name in self.life.world.used}
            allowed = [kind for kind in allowed if kind not in used] or allowed
        kind = self.pick(*allowed or ["http"])
        return {"kind": kind, **ACTIONS[kind](self, self.marker() + suffix)}

    def hidden(self):
        values = {"KEY": self.marker("hidden")}
        return values | ({"TOKEN": f"${{secret.{SECRET}}}"} if self.maybe(0.05) else {})

    def nearby_days(self):
        """Return the days of the job's last and next slots, with and without its days off."""
        calendar = self.job and calendar_of(self.job.body | {"run_on": ""})
        if not calendar or not calendar.times:
            return []
        days = []
        for variant in (calendar, calendar._replace(excluded=frozenset())):
            slots = occurrences(variant, self.now - 31 * DAY, self.now + 31 * DAY).values()
            nearest = sorted(slots, key=lambda at: abs(at - self.now))[:1]
            days += [datetime.fromtimestamp(at, ZoneInfo(calendar.zone)).date() for at in nearest]
        return days


def _process(d):
    rare = {"user": "backup"} if d.maybe(0.3) else {}
    return {"env": d.hidden(), **rare, **d.some(cwd="/tmp", umask="022", keep_background=True)}


def _http(d, text):
    own = d.pick({}, {}, {"body": d.marker()}, {"batch": True}, {"format": "scheduler0"})
    more = d.some(method="PUT", success=["200"])
    return {"url": f"https://shop.example/{text}", "headers": d.hidden(), **own, **more}


def _container(d, text):
    place = d.pick({"container": "db"}, {"service": "shop/db"})
    return {**place, "argv": [text], "env": d.hidden(), **d.some(cwd="/tmp", user="backup")}


def _notify(d, _):
    more = d.some(on=["failure"], after=2, jobs=[d.other()], tags=["red"], per_hour=600)
    more |= d.some(quiet="22:00-07:00")
    return {"to": [f"https://chat.example/{d.marker('hidden')}"], **more}


ACTIONS = {
    "http": _http,
    "command": lambda d, text: {"argv": ["cat", text], **_process(d)},
    "script": lambda d, text: {
        "text": f"#!/bin/sh\ncat {text}",  # without that line, a new script gets another
        **d.some(interpreter="sh", args=[d.marker()]),
        **_process(d),
    },
    "container": _container,
    "python": lambda d, text: {
        "function": "shop:load",
        "args": [text],
        **d.some(kwargs={"key": d.marker()}, mode="thread"),
    },
    "queue": lambda d, text: {"driver": "builds", "data": text, **d.some(max_length=10)},
    "external": lambda d, _: {"grace": d.pick(20, 3600), **d.some(url_number=2)},
    "notify": _notify,
}
ORDINARY = ("http", "external", "notify")


def schedule(d):
    if d.pace.intervals:
        return d.pick(*d.pace.intervals)
    soon = datetime.fromtimestamp(d.now, UTC) + timedelta(d.pick(1, 2, 4, 9))
    day = min(soon.day, 28)
    hour = d.pick(9, 9, 14)
    return d.pick(
        *[f"0 {hour} {day} * *"] * 4,
        f"0 {hour} {day} {soon.month},{(soon.month + 2) % 12 + 1} *",
        f"0 {hour} L * *",
        f"0 9,15 {day} * *",
        f"0 {hour} * * {d.pick(1, 3, 5)}",
        *[f"0 {hour} * * *"] * 2,
        f"the {d.pick('1st', '3rd', '10th', 'last')} working day of the month at {hour}:00",
        f"every working day at {hour}:00",
        f"every 6 hours from {hour}:00 to 20:00",
        f"0 {hour} * * 1; 0 {hour} * * 4",
        f"0 {hour} 30L * *",
        f"every 3 days at {hour}:00",
    )


def _exclude(d):
    """Add a holiday on or before the nearest slot, or a distant one; or remove some."""
    old = d.job.body["exclude"] if d.job else []
    if old and d.maybe(0.3):
        return old[: d.pick(0, -1)]
    distant = datetime.fromtimestamp(d.now, UTC).date() + timedelta(d.chance.randint(2, 150))
    return list(dict.fromkeys([*old, str(d.pick(distant, *d.nearby_days()))]))


def _then(d):
    on = d.pick("success", "failure", "always", "always", "always")
    name = NAMES[d.place + 1] if d.maybe(0.7) else d.other()  # cycles are refused
    return [{"job": name, "on": on, "delay": 30 * d.maybe(0.1)}] * d.maybe(0.9)


def _expect(d):
    rules = ({"text": [d.marker()]}, {"text": ["ok"]}, {"no_text": [d.marker()]})
    return d.pick(*rules, rules[0], rules[0], {"codes": [0, 3]}, {"min_duration": 0.2}, None)


FIELDS = {
    "name": lambda d: d.pick(*NAMES),
    "project": lambda _: PROJECT,
    "enabled": lambda d: d.maybe(0.8),
    "action": Draw.action,
    "description": Draw.marker,
    "schedule": lambda d: schedule(d) if d.maybe(0.9) else None,
    "override": lambda d: schedule(d) if d.maybe() else None,
    "exclude": _exclude,
    "timezone": lambda d: d.pick("UTC", "Europe/Berlin", "America/New_York"),
    "start_at": lambda d: d.pick(None, iso(d.now + d.duration() // 60 * 60 + 30)),
    "end_at": lambda d: d.pick(None, iso(d.now + 20 * d.pace.durations[-1] + 30)),
    "dst": lambda d: {"gap": d.pick("run_after", "skip"), "overlap": d.pick("first", "both")},
    "week_start": lambda d: d.pick("monday", "sunday"),
    "misfire": lambda d: {
        "policy": d.pick("skip", "latest", "all"),
        **d.some(window=d.duration(), max_catch_up=2),
    },
    "overlap": lambda d: d.pick("skip", "queue", "allow", "replace"),
    "max_running": lambda d: d.pick(1, 2, 3),
    "retry": lambda d: {
        "max": d.pick(0, 1, 2),
        "delay": d.pick(5, 900),
        **d.some(multiplier=2, cap=1000, jitter=0.5, on=["failed"]),
    },
    "timeout": lambda d: d.pick(None, d.duration()),
    "on_failure": lambda d: {"park_after": d.pick(0, 1, 3)},
    "delivery": lambda d: d.pick("at_least_once", "at_most_once"),
    "data": lambda d: {"text": d.marker()},
    "check": lambda d: d.action(("command", "http"), CHECK_MARK) if d.maybe(0.6) else None,
    "then": _then,
    "limits": lambda d: d.pick([], [LIMIT]),
    "tags": lambda d: d.pick([], ["red"]),
    "owner": lambda d: d.pick("", "file"),
    "run_on": lambda d: d.pick("", f"host={AGENTS[0]}", f"host={AGENTS[0]}", ROLE, f"each {ROLE}"),
    "start_by_url": lambda d: d.maybe() and not (d.job and d.job.body["start_by_url"]),
    "start_url_number": lambda d: (d.job.body["start_url_number"] if d.job else 1) + 1,
    "needs": lambda d: {"jobs": [d.other()], "wait": d.pick(45, 3600)} if d.maybe(0.8) else None,
    "leftovers": lambda d: d.pick("wait", "stop"),
    "on_day_off": lambda d: d.pick(None, *["next", "previous"] * 3),
    "expect": _expect,
}
EXCUSES = {
    "anchor_at": "it only moves intervals, and the checker's intervals are those of cron",
    "container.restart": "the simulator has no container engine",
    "http.template": "it only changes the text of a request, which tests of callbacks cover",
    "http.oauth": "simulated callbacks open no connections",
    "http.tls": "simulated callbacks open no connections",
    "jitter": "the checker would need the product's hash to know the slots",
    "max_memory": "simulated programs use no memory",
    "repeat": "the only slot depends on the creation, which tests of schedules cover",
    "python.app": "only the program that registers a function sets it",
    "python.of": "only the program that adds a schedule sets it",
    "python.own_kwargs": "only the program that adds a schedule sets it",
    "python.retired": "only the program that registers a function sets it",
}
