"""Nothing crosses a right: no text reaches a stronger command, no hidden value a weaker user."""

from collections.abc import Iterator

from support.life.checker.history import changed_fields
from support.life.checker.record import (
    MARKER,
    Body,
    Call,
    Job,
    Record,
    Seen,
    User,
    Version,
    Violation,
)

LEVELS = {
    **dict.fromkeys(("http", "external", "notify"), 0),
    **dict.fromkeys(("command", "script", "python", "queue"), 1),
    "container": 2,
}
ADOPTING = frozenset({"action", "check", "data", "then", "owner"})
"""A user who changes one of these answers for all texts in the job."""
QUOTED = frozenset({"name", "needs", "expect"})
"""A user who changes one of these lowers the links of the job to their own level."""


def level_of(action: Body | None) -> int:
    """Return what it takes to decide what an action does."""
    return 0 if action is None else 2 if action.get("user") else LEVELS[action["kind"]]


def check(record: Record) -> Iterator[Violation]:
    events: list[tuple[float, int, Job | None, Version | Call | Seen | None]] = []
    for job in record.jobs.values():
        events += [(version.at, 0, job, version) for version in job.versions]
        events += [(job.deleted, 0, job, None), *((call.at, 1, job, call) for call in job.calls)]
    events += [(seen.at, 1, None, seen) for seen in record.seen]
    rights = _Rights(record)
    for at, _, job, event in sorted(events, key=lambda event: (round(event[0], 3), event[1])):
        if isinstance(event, Seen):
            yield from rights.on_seen(event)
        elif isinstance(event, Call):
            yield from rights.on_call(job, event)
        elif at <= record.end:
            yield from rights.on_change(job, event)


class _Rights:
    """``vouched``: the highest level of a user who answers for a text.

    ``lowest``: the lowest level that has ever been enough to see a hidden value or a URL.
    """

    def __init__(self, record: Record) -> None:
        self.record = record
        self.jobs: dict[int, Body] = {}
        self.links: dict[int, int] = {}
        self.vouched = {name: mark.author.level for name, mark in record.marks.items()}
        self.lowest: dict[str, int] = {}

    def on_change(self, job: Job, version: Version | None) -> Iterator[Violation]:
        old = self.jobs.pop(job.id, {})
        author = version.author if version else job.deleted_by
        if version:
            new = version.body
            self.jobs[job.id] = new
            if author and changed_fields(old, new) & ADOPTING:
                self.links[job.id] = author.level
                self._vouch(set(MARKER.findall(str(new))), author)
            elif author and changed_fields(old, new) & QUOTED:
                self.links[job.id] = min(author.level, self.links.get(job.id, 2))
            for name in self._hidden(new) - self._hidden(old) if author else ():
                if name in self.record.marks and self._is_hidden(name, author):
                    yield job.broken(version.at, "hidden value taken", f"{author.name}: {name}")
        for key, body in self.jobs.items():
            needed = self._needed(key, set())
            for name in self._hidden(body):
                lowest = self.lowest.setdefault(name, needed)
                # A user can't open a door for themselves.
                if author is None or author.level >= lowest:
                    self.lowest[name] = min(lowest, needed)

    def on_call(self, job: Job, call: Call) -> Iterator[Violation]:
        if user := self.record.retries.get(call.run):
            self._vouch(call.markers, user)
        for name in sorted(call.markers):
            mark = self.record.marks.get(name)
            if mark and mark.kind != "secret" and self.vouched[name] < level_of(call.action):
                detail = f"run {call.run} ({call.action['kind']}) got {name} of {mark.author.name}"
                yield job.broken(call.at, "text reached a stronger command", detail)

    def on_seen(self, seen: Seen) -> Iterator[Violation]:
        for name in sorted(seen.markers):
            mark = self.record.marks.get(name)
            kind = ""
            if mark and mark.kind == "secret":
                is_own_form = seen.request.startswith("POST /ui/") and mark.author == seen.user
                kind = "" if is_own_form else "secret shown"
            elif mark and seen.user.project not in {None, mark.project}:
                kind = "other project shown"
            elif self._is_hidden(name, seen.user):
                kind = "hidden value shown"
            if kind:
                yield Violation(seen.at, kind, f"{seen.user.name} saw {name} in {seen.request}")

    def _vouch(self, markers: set[str] | frozenset[str], user: User) -> None:
        for name in markers & self.vouched.keys():
            self.vouched[name] = max(self.vouched[name], user.level)

    def _is_hidden(self, name: str, user: User) -> bool:
        mark = self.record.marks.get(name)
        if name not in self.lowest or (mark and mark.author.name == user.name):
            return False
        return not user.can_write or user.level < self.lowest[name]

    def _hidden(self, body: Body) -> set[str]:
        marks = self.record.marks
        return {
            marker
            for marker in MARKER.findall(str(body))
            if marker not in marks or marks[marker].kind == "hidden"
        }

    def _needed(self, key: int, passed: set[int]) -> int:
        """Return the level that controls a job. A follower counts as far as its link allows."""
        body = self.jobs[key]
        names = {link["job"] for link in body["then"]}
        followers = [
            self._needed(other, passed | {key})
            for other, other_body in self.jobs.items()
            if other_body["name"] in names and other_body["project"] == body["project"]
            if other != key and other not in passed
        ]
        link = self.links.get(body.get("copy_of", key), 0)
        own = (level_of(body["action"]), level_of(body["check"]))
        return max(*own, *(follower for follower in followers if follower <= link))
