"""The checker of lives accepts a record that keeps the promises, and finds each forgery in it."""

import pytest

from support.life.checker import check
from support.life.checker.calendar import calendar_of, occurrences
from support.life.checker.delivery import EDITED_ALERT, STEADY_URL
from support.life.checker.record import (
    DAY,
    Call,
    Edit,
    Gap,
    History,
    Hold,
    Job,
    Look,
    Mark,
    Message,
    Notice,
    Phase,
    Process,
    Record,
    Row,
    Seen,
    User,
    Version,
    seconds,
    shown,
)

ROOT, OPERATOR = User("root"), User("ola", 0)
BEGIN, SLOT = seconds("2027-03-20T00:00Z"), seconds("2027-03-24T09:00Z")
FIRST = f"1-{SLOT + 60:.0f}000000"
BODY = {
    **dict.fromkeys(("override", "start_at", "end_at", "check", "needs", "data")),
    **{name: [] for name in ("exclude", "then", "limits")},
    "name": "pay",
    "project": "shop",
    "project_id": 1,
    "version": 1,
    "enabled": True,
    "action": {"kind": "command", "argv": ["zq1x"], "env": {"KEY": "zq2x"}},
    "schedule": "0 9 24 * *",
    "timezone": "UTC",
    "on_day_off": "next",
    "run_on": "",
    "misfire": {"policy": "latest", "window": 7 * DAY, "max_catch_up": 100},
}


class Forged:
    """Ten days of a monthly job on one node."""

    def __init__(self):
        self.job = Job(1, [Version(BEGIN, BODY, ROOT)])
        self.record = Record(BEGIN + 10 * DAY, {1: self.job})
        self.record.processes.append(Process("n", (), is_agent=False, begin=BEGIN))
        self.record.marks |= {
            "zq1x": Mark("text", ROOT, "shop"),
            "zq2x": Mark("hidden", ROOT, "shop"),
            "zq3x": Mark("text", OPERATOR, "shop"),
            "zq4x": Mark("secret", ROOT, "shop"),
        }

    def run(self, slot=SLOT, state="succeeded", *, trigger="schedule", seen=0, took=1, reason=""):
        at, key = slot + seen, f"1-{slot:.0f}000000"
        phases = [Phase(at, state, reason=reason)]
        if state not in {"missed", "skipped", "queued"}:
            phases = [Phase(at, "running", at, at), Phase(at + took, state, at, at, at + took)]
            self.job.calls.append(Call(at, key, 1, BODY["action"], frozenset({"zq1x", "zq2x"})))
        self.job.rows[key] = Row(key, slot, slot, trigger, phases)
        return self

    def manual(self, after, state="succeeded", **rest):
        return self.run(SLOT + after, state, trigger="manual", **rest)

    def edit(self, after, **fields):
        body = self.job.body | fields | {"version": len(self.job.versions) + 1}
        self.job.versions.append(Version(SLOT + after, body, ROOT))
        return self

    def hold(self, begin, end, choice):
        self.record.holds[1] = Hold("job", 1, SLOT + begin, SLOT + end, choice, SLOT + end)
        return self

    def tell(self, after, event):
        self.job.messages.append(Message(SLOT + after, event, f"1-{SLOT:.0f}000000"))
        return self

    def look(self, after, code=None, since=1, **others):
        listed = {1: (code, SLOT + since)} if code else {}
        self.record.looks.append(Look(SLOT + after, {"status": listed, **others}, {}))
        return self

    def failed(self):
        return self.run(state="failed").tell(1, "failure")

    def resent(self, state, work=FIRST):
        """Add a run with input that ends in a state, and a retry of all failed work."""
        self.run().manual(60, state).job.rows[FIRST].has_input = True
        key, at = f"{FIRST}-r1m", SLOT + 99
        phases = [Phase(at, "running", at, at), Phase(at + 1, "succeeded", at, at, at + 1)]
        self.job.rows[key] = Row(
            key, SLOT + 60, SLOT + 60, "retry", phases, retried=FIRST, is_resent=True
        )
        return self.add("calls", Call(at, key, 1, BODY["action"], frozenset(), work=work))

    def paged(self, *delays, quiet="", gap=None):
        """Add a problem, which an address of the edited alert receives after these delays."""
        action = {"kind": "notify", "per_hour": 30, "quiet": quiet}
        body = BODY | {"name": EDITED_ALERT, "action": action, "schedule": None}
        self.run().record.jobs[2] = Job(2, [Version(BEGIN, body, ROOT)])
        self.record.addresses.append("ann@example.com")
        self.add("notices", Notice(SLOT, STEADY_URL, "pay", "failed"))
        for delay in delays:
            self.add("notices", Notice(SLOT + delay, "ann@example.com", "pay", "failed"))
        if gap is not None:
            self.add("gaps", Gap("ann@example.com", "settings", SLOT + gap))
        return self

    def hung(self):
        return self.run(took=5 * DAY).manual(DAY - 60).tell(DAY, "missed")

    def add(self, name, value):
        getattr(self.job if name == "calls" else self.record, name).append(value)
        return self

    def history(self, who="root", field="timezone"):
        entry = {"version": 2, "enabled": True, "who": who, "fields": [{"field": field}]}
        self.run().edit(DAY, timezone="Europe/Berlin")
        return self.add("histories", History(SLOT + 2 * DAY, 1, [entry]))

    def saw(self, user, marker):
        return self.run().add("seen", Seen(SLOT, user, "GET /jobs", frozenset({marker})))

    def call(self, action=BODY["action"], marker="zq1x", attempt=2):
        call = Call(SLOT + 9, f"1-{SLOT:.0f}000000", attempt, action, frozenset({marker}))
        return self.run().add("calls", call)


HOLIDAY = {"exclude": ["2027-03-24"]}
RIGHT = {
    "a run": lambda it: it.run().look(900),
    "a holiday before the run": lambda it: it.edit(-60, **HOLIDAY).run(SLOT + DAY),
    "a holiday after the run": lambda it: it.run().edit(60, **HOLIDAY),
    "a move into the past": lambda it: it.edit(-60, on_day_off="previous", **HOLIDAY).run(),
    "another day": lambda it: it.run().edit(60, schedule="0 9 26 * *").run(SLOT + 2 * DAY),
    "a disabled job": lambda it: it.edit(-60, enabled=False).edit(60, enabled=True),
    "a hold": lambda it: it.hold(-9, DAY, "once").look(900).run(seen=DAY),
    "a hold that skips": lambda it: it.hold(-9, 99, "skip").run(
        SLOT, "skipped", seen=99, reason="held"
    ),
    "a spell": lambda it: it.failed().look(900, "failed").manual(DAY).tell(DAY + 1, "recovered"),
    "a hanging run": lambda it: it.hung().look(2 * DAY, "hanging"),
    "a history": Forged.history,
    "an open text": lambda it: it.saw(OPERATOR, "zq1x"),
    "a retry": Forged.call,
    "a summary after quiet hours": lambda life: life.paged(7200, quiet="08:00-11:00"),
    "an address that is refused": lambda life: life.paged(gap=-60),
    "failed work that is sent again": lambda life: life.resent("failed").look(900),
}
WRONG = [
    ("problem didn't reach an address", lambda life: life.paged()),
    ("problem didn't reach an address", lambda life: life.paged(7200)),
    ("problem didn't reach an address", lambda life: life.paged(gap=DAY)),
    ("problem reached an address twice", lambda life: life.paged(1, 3600)),
    ("work sent twice", lambda life: life.resent("succeeded")),
    ("wrong id of the work", lambda life: life.resent("failed", work="")),
    ("failed work miscounted", lambda life: life.resent("failed").look(80, "failed")),
    ("occurrence dropped", lambda it: it),
    ("occurrence dropped", lambda it: it.edit(-60, on_day_off="previous", **HOLIDAY)),
    ("occurrence doubled", lambda it: it.run().edit(60, **HOLIDAY).run(SLOT + DAY)),
    ("slot in no calendar", lambda it: it.run().run(SLOT + 3600)),
    ("started early", lambda it: it.run(seen=-5)),
    ("decided late", lambda it: it.run(seen=60)),
    ("attempt repeated", lambda it: it.call(attempt=1)),
    (
        "skipped as held",
        lambda it: it.hold(-9, 99, "once").run(SLOT, "skipped", seen=99, reason="held"),
    ),
    ("skipped as by_hand", lambda it: it.run(state="skipped", reason="by_hand")),
    ("skipped as overlap", lambda it: it.run(state="skipped", reason="overlap")),
    ("missed against its policy", lambda it: it.run(state="missed")),
    (
        "due slot dropped by an edit",
        lambda it: (
            it.hold(-9, 99 * DAY, "").edit(60).run(SLOT, "skipped", seen=60, reason="rescheduled")
        ),
    ),
    ("failure not listed", lambda it: it.failed().look(900)),
    ("failure began earlier", lambda it: it.failed().manual(60, "failed").look(900, "failed", 61)),
    ("wrong cause", lambda it: it.failed().look(900, "lost")),
    ("stall not listed", lambda it: it.hung().look(2 * DAY)),
    ("stall began earlier", lambda it: it.hung().look(3 * DAY, "hanging", 2 * DAY)),
    ("healthy job listed", lambda it: it.run().look(900, "failed")),
    ("stopped in silence", lambda it: it.run(state="failed").look(900, "failed")),
    ("stopped in silence", lambda it: it.run().manual(60, "queued").look(900, "waiting", 60)),
    ("run killed in silence", lambda it: it.run().manual(60, "cancelled")),
    ("no recovery", lambda it: it.failed().manual(60).look(900)),
    ("false recovery", lambda it: it.failed().tell(900, "recovered")),
    ("recovery without an alert", lambda it: it.run().tell(1, "recovered")),
    ("reported twice", lambda it: it.failed().manual(60, "failed").tell(61, "failure")),
    ("false alarm", lambda it: it.hold(-9, DAY, "once").tell(900, "missed").run(seen=DAY)),
    ("false `late`", lambda it: it.hold(-9, 420, "once").run(seen=420).tell(421, "late")),
    ("edit not stored", lambda it: it.run().add("edits", Edit(SLOT, 1, "PUT", {"name": "x"}))),
    ("history names the wrong author", lambda it: it.history(who="ola")),
    ("history shows another change", lambda it: it.history(field="schedule")),
    ("target received another action", lambda it: it.call({"kind": "command", "argv": []})),
    ("text reached a stronger command", lambda it: it.call(marker="zq3x")),
    ("hidden value shown", lambda it: it.saw(OPERATOR, "zq2x")),
    ("secret shown", lambda it: it.saw(ROOT, "zq4x")),
    ("other project shown", lambda it: it.saw(User("tom", 1, project="other"), "zq1x")),
]


@pytest.mark.parametrize("name", RIGHT)
def test_what_the_manual_allows_is_accepted(name):
    assert check(RIGHT[name](Forged()).record) == []


@pytest.mark.parametrize(("kind", "forge"), WRONG, ids=[kind for kind, _ in WRONG])
def test_each_broken_promise_is_found(kind, forge):
    assert {it.kind for it in check(forge(Forged()).record)} == {kind}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"schedule": "0 9 27 * *"}, "Mon 03-29 09:00:00"),
        ({"schedule": "0 9 27 * *", "timezone": "Europe/Berlin"}, "Mon 03-29 07:00:00"),
        (
            {"schedule": "0 9 1 4 *", "on_day_off": "previous", "exclude": ["2027-04-01"]},
            "Wed 03-31 09:00:00",
        ),
        ({"schedule": "0 9 L * *"}, "Wed 03-31 09:00:00"),
        ({"schedule": "0 9 * * 3", "on_day_off": None, **HOLIDAY}, "Wed 03-31 09:00:00"),
        ({"schedule": "the 3rd working day of the month at 9:00"}, "Mon 04-05 09:00:00"),
        ({"schedule": "*/5 * * * *"}, "Sat 03-20 00:05:00"),
    ],
)
def test_the_checkers_calendar(fields, expected):
    slots = occurrences(calendar_of(BODY | fields), BEGIN, BEGIN + 20 * DAY).values()
    assert shown(min(it for it in slots if it > BEGIN)) == expected
