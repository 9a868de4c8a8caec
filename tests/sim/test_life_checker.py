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

ROOT = User("root")
OPERATOR = User("ola", 0)
BEGIN = seconds("2027-03-20T00:00Z")
SLOT = seconds("2027-03-24T09:00Z")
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
    """Ten days of a monthly job on one node.

    Each method adds to the record and returns the life, so that calls can be chained. Times such as
    ``after`` are seconds since the job's only slot. Markers such as `zq1x` stand for values whose
    way the checker follows.
    """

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
        """Add a run that appears ``seen`` seconds after its slot."""
        at = slot + seen
        key = f"1-{slot:.0f}000000"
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

    def alert(self, after, event):
        self.job.messages.append(Message(SLOT + after, event, f"1-{SLOT:.0f}000000"))
        return self

    def look(self, after, code=None, since=1, **others):
        """Add a reading of `status`, which lists the job with a problem's code, or not at all."""
        listed = {1: (code, SLOT + since)} if code else {}
        self.record.looks.append(Look(SLOT + after, {"status": listed, **others}, {}))
        return self

    def failed(self):
        return self.run(state="failed").alert(1, "failure")

    def resent(self, state, work=FIRST):
        """Add a run with input that ends in a state, and a retry of all failed work."""
        self.run().manual(60, state)
        self.job.rows[FIRST].has_input = True
        key = f"{FIRST}-r1m"
        at = SLOT + 99
        phases = [Phase(at, "running", at, at), Phase(at + 1, "succeeded", at, at, at + 1)]
        self.job.rows[key] = Row(
            key, SLOT + 60, SLOT + 60, "retry", phases, retried=FIRST, is_resent=True
        )
        return self.add("calls", Call(at, key, 1, BODY["action"], frozenset(), work=work))

    def paged(self, *delays, quiet="", gap=None):
        """Add a problem, which an address of the edited alert receives after these delays."""
        action = {"kind": "notify", "per_hour": 30, "quiet": quiet}
        body = BODY | {"name": EDITED_ALERT, "action": action, "schedule": None}
        self.run()
        self.record.jobs[2] = Job(2, [Version(BEGIN, body, ROOT)])
        self.record.addresses.append("ann@example.com")
        self.add("notices", Notice(SLOT, STEADY_URL, "pay", "failed"))
        for delay in delays:
            self.add("notices", Notice(SLOT + delay, "ann@example.com", "pay", "failed"))
        if gap is not None:
            self.add("gaps", Gap("ann@example.com", "settings", SLOT + gap))
        return self

    def hung(self):
        """Add a run that takes five days, and the alert about it."""
        return self.run(took=5 * DAY).manual(DAY - 60).alert(DAY, "missed")

    def add(self, name, value):
        owner = self.job if name == "calls" else self.record
        getattr(owner, name).append(value)
        return self

    def history(self, who="root", field="timezone"):
        """Let root change the time zone, and the history name this author and field."""
        entry = {"version": 2, "enabled": True, "who": who, "fields": [{"field": field}]}
        self.run().edit(DAY, timezone="Europe/Berlin")
        return self.add("histories", History(SLOT + 2 * DAY, 1, [entry]))

    def saw(self, user, marker):
        """Let the API show a marked value to a user."""
        return self.run().add("seen", Seen(SLOT, user, "GET /jobs", frozenset({marker})))

    def call(self, action=BODY["action"], marker="zq1x", attempt=2):
        """Add a run whose target gets a second call."""
        call = Call(SLOT + 9, f"1-{SLOT:.0f}000000", attempt, action, frozenset({marker}))
        return self.run().add("calls", call)


HOLIDAY = {"exclude": ["2027-03-24"]}
RIGHT = {
    "a run": lambda life: life.run().look(900),
    "a holiday before the run": lambda life: life.edit(-60, **HOLIDAY).run(SLOT + DAY),
    "a holiday after the run": lambda life: life.run().edit(60, **HOLIDAY),
    "a move into the past": lambda life: life.edit(-60, on_day_off="previous", **HOLIDAY).run(),
    "another day": lambda life: life.run().edit(60, schedule="0 9 26 * *").run(SLOT + 2 * DAY),
    "a disabled job": lambda life: life.edit(-60, enabled=False).edit(60, enabled=True),
    "a hold": lambda life: life.hold(-9, DAY, "once").look(900).run(seen=DAY),
    "a hold that skips": lambda life: life.hold(-9, 99, "skip").run(
        SLOT, "skipped", seen=99, reason="held"
    ),
    "a spell": lambda life: (
        life.failed().look(900, "failed").manual(DAY).alert(DAY + 1, "recovered")
    ),
    "a hanging run": lambda life: life.hung().look(2 * DAY, "hanging"),
    "a history": Forged.history,
    "an open text": lambda life: life.saw(OPERATOR, "zq1x"),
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
    ("occurrence dropped", lambda life: life),
    ("occurrence dropped", lambda life: life.edit(-60, on_day_off="previous", **HOLIDAY)),
    ("occurrence doubled", lambda life: life.run().edit(60, **HOLIDAY).run(SLOT + DAY)),
    ("slot in no calendar", lambda life: life.run().run(SLOT + 3600)),
    ("started early", lambda life: life.run(seen=-5)),
    ("decided late", lambda life: life.run(seen=60)),
    ("attempt repeated", lambda life: life.call(attempt=1)),
    (
        "skipped as held",
        lambda life: life.hold(-9, 99, "once").run(SLOT, "skipped", seen=99, reason="held"),
    ),
    ("skipped as by_hand", lambda life: life.run(state="skipped", reason="by_hand")),
    ("skipped as overlap", lambda life: life.run(state="skipped", reason="overlap")),
    ("missed against its policy", lambda life: life.run(state="missed")),
    (
        "due slot dropped by an edit",
        lambda life: (
            life.hold(-9, 99 * DAY, "").edit(60).run(SLOT, "skipped", seen=60, reason="rescheduled")
        ),
    ),
    ("failure not listed", lambda life: life.failed().look(900)),
    (
        "failure began earlier",
        lambda life: life.failed().manual(60, "failed").look(900, "failed", 61),
    ),
    ("wrong cause", lambda life: life.failed().look(900, "lost")),
    ("stall not listed", lambda life: life.hung().look(2 * DAY)),
    ("stall began earlier", lambda life: life.hung().look(3 * DAY, "hanging", 2 * DAY)),
    ("healthy job listed", lambda life: life.run().look(900, "failed")),
    ("stopped in silence", lambda life: life.run(state="failed").look(900, "failed")),
    ("stopped in silence", lambda life: life.run().manual(60, "queued").look(900, "waiting", 60)),
    ("run killed in silence", lambda life: life.run().manual(60, "cancelled")),
    ("no recovery", lambda life: life.failed().manual(60).look(900)),
    ("false recovery", lambda life: life.failed().alert(900, "recovered")),
    ("recovery without an alert", lambda life: life.run().alert(1, "recovered")),
    ("reported twice", lambda life: life.failed().manual(60, "failed").alert(61, "failure")),
    ("false alarm", lambda life: life.hold(-9, DAY, "once").alert(900, "missed").run(seen=DAY)),
    ("false `late`", lambda life: life.hold(-9, 420, "once").run(seen=420).alert(421, "late")),
    ("edit not stored", lambda life: life.run().add("edits", Edit(SLOT, 1, "PUT", {"name": "x"}))),
    ("history names the wrong author", lambda life: life.history(who="ola")),
    ("history shows another change", lambda life: life.history(field="schedule")),
    ("target received another action", lambda life: life.call({"kind": "command", "argv": []})),
    ("text reached a stronger command", lambda life: life.call(marker="zq3x")),
    ("hidden value shown", lambda life: life.saw(OPERATOR, "zq2x")),
    ("secret shown", lambda life: life.saw(ROOT, "zq4x")),
    ("other project shown", lambda life: life.saw(User("tom", 1, project="other"), "zq1x")),
]


@pytest.mark.parametrize("name", RIGHT)
def test_what_the_manual_allows_is_accepted(name):
    life = RIGHT[name](Forged())

    violations = check(life.record)

    assert violations == []


@pytest.mark.parametrize(("kind", "forge"), WRONG, ids=[kind for kind, _ in WRONG])
def test_each_broken_promise_is_found(kind, forge):
    life = forge(Forged())

    violations = check(life.record)

    assert {violation.kind for violation in violations} == {kind}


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
    calendar = calendar_of(BODY | fields)

    slots = occurrences(calendar, BEGIN, BEGIN + 20 * DAY).values()

    first_slot = min(slot for slot in slots if slot > BEGIN)

    assert shown(first_slot) == expected
