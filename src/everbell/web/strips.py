"""Draws slots as SVG.

Filled: it ran. Hollow: it didn't. Tall: it needs attention. A dot: not at its time. What is fine
is merged into bands, but a single failure stays a mark, and the worst mark is on top.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import NamedTuple

from markupsafe import Markup

from everbell.domain.job import US
from everbell.domain.ledger.marks import WRONG, Mark
from everbell.usecases.ledger.timeline import Stretch
from everbell.web.words import Times, count, visible

UNITS = 1000
NEAR = 5
"""Marks that are closer than this many units are drawn as one."""
LINKED = 12
"""How many marks of a strip get words and a link, the worst and newest first: pages stay small."""
WHY_LENGTH = 120

SIGNS: dict[Mark, str] = {
    "ran": "r",
    "planned": "p",
    "late": "l",
    "caught_up": "c",
    "held": "h",
    "skipped": "s",
    "waiting": "t",
    "running": "n",
    "missed": "m",
    "failed": "f",
    "unaccounted": "u",
}
"""The ids of the symbols in ``parts.html``. A later one is drawn over an earlier one."""
WORDS: dict[Mark, str] = {
    "ran": "succeeded",
    "late": "succeeded late",
    "caught_up": "caught up",
    "failed": "failed",
    "missed": "missed",
    "skipped": "skipped",
    "running": "running",
    "waiting": "waiting",
    "held": "on hold",
    "unaccounted": "unaccounted for",
    "planned": "planned",
}
_STARTED = {"ran", "late", "caught_up", "failed", "running"}
_HOURS_APART = ((2 * 3600, 1 / 6), (2 * 86_400, 4), (10 * 86_400, 24), (float("inf"), 120))
"""Hours between the lines of an axis, by its length in seconds."""


class Tick(NamedTuple):
    """A line of the time axis. ``is_day``: a day begins there."""

    x: float
    label: str
    is_day: bool


@dataclass(frozen=True, slots=True)
class Axis:
    """A time axis on which now is at three quarters."""

    times: Times
    past_us: int

    @property
    def from_us(self) -> int:
        """The left end."""
        return self.times.now_us - self.past_us

    @property
    def to_us(self) -> int:
        """The right end."""
        return self.times.now_us + self.past_us // 3

    @property
    def step_us(self) -> int:
        """The time in which the slots of one job are merged: a little less than ``NEAR``."""
        return (self.to_us - self.from_us) * 2 // UNITS

    def x(self, at_us: int) -> float:
        """Return the place of a time, within the axis."""
        return min(max((at_us - self.from_us) / (self.to_us - self.from_us), 0), 1) * UNITS

    def place(self, it: Stretch) -> tuple[float, float]:
        """Return where slots begin and end."""
        return self.x(it.first_us), self.x(it.last_us)

    @property
    def ticks(self) -> list[Tick]:
        """Lines at full local hours or days."""
        length_s = (self.to_us - self.from_us) / US
        hours = next(hours for most_s, hours in _HOURS_APART if length_s < most_s)
        at = self.times.local(self.from_us).replace(minute=0, second=0)
        at = at.replace(hour=0) if hours >= 4 else at
        found = []
        while (x := self.x(int(at.timestamp()) * US)) < UNITS - 15:
            is_day = at.hour == at.minute == 0
            day = f"{at:%a} {at.day}" if hours < 100 else f"{at.day} {at:%b}"
            if x > 12:
                found.append(Tick(x, day if is_day else f"{at:%H:%M}", is_day))
            at += timedelta(hours=hours)
        return found


def summary(slots: Iterable[Stretch]) -> str:
    """Return a strip in words, for people who don't see it."""
    found = Counter[Mark]()
    for it in slots:
        found[it.mark] += it.slots
    return ", ".join(f"{found[it]:,} {WORDS[it]}" for it in WORDS if found[it]) or "no runs"


def title(times: Times, group: Sequence[Stretch]) -> str:
    """Return what happened to neighboring slots of one kind: when, what and why."""
    first = group[0]
    last_us = group[-1].last_us
    slots = sum(it.slots for it in group)
    what = WORDS[first.mark]
    # Runs that wait side by side can have different causes.
    is_mixed = first.mark == "waiting" and any(other.why != first.why for other in group)
    why = f": {visible(first.why[:WHY_LENGTH])}" if first.why and not is_mixed else ""
    if why and first.why.startswith(what):  # as in "waiting for a free worker"
        what = why.removeprefix(": ")
        why = ""
    if slots == 1:
        return f"{times.when(first.first_us)}, {what}{why}"
    until = times.clock(last_us)
    return f"{times.when(first.first_us)} to {until}, {count(slots, 'run')} {what}{why}"


class _Group(NamedTuple):
    left: float
    right: float
    slots: list[Stretch]


def _groups(placed: Iterable[tuple[tuple[float, float], Stretch]]) -> list[_Group]:
    """Join neighbors that would touch."""
    found: list[_Group] = []
    for (left, right), it in placed:
        if found and left - found[-1].right < NEAR:
            found[-1].slots.append(it)
            found[-1] = found[-1]._replace(right=max(right, found[-1].right))
        else:
            found.append(_Group(left, right, [it]))
    return found


def draw(
    times: Times,
    placed: Sequence[tuple[tuple[float, float], Stretch]],
    link: Callable[[Stretch], str],
    *,
    grid: str,
    height: int = 30,
) -> Markup:
    """Return a strip of slots, each with its left and right end; ``grid``: the background's id."""
    middle = height // 2
    paths = dict.fromkeys("brqp", "")
    for band, single, marks, length in (("b", "r", _STARTED, 9), ("q", "p", {"planned"}, 3)):
        drawn = -UNITS
        for left, right, slots in _groups(it for it in placed if it[1].mark in marks):
            if right - left >= NEAR:
                paths[band] += f"M{left:.0f} {middle}H{right:.0f}"
            elif any(it.mark in {"ran", "planned"} for it in slots):
                # Relative to the mark before, which is shorter.
                move = f"M{left:.0f} {middle - length // 2}"
                paths[single] += move if drawn < 0 else f"m{round(left) - drawn}-{length}"
                paths[single] += f"v{length}"
                drawn = round(left)
    groups = [
        (mark, group)
        for mark in list(SIGNS)[2:]
        for group in _groups(it for it in placed if it[1].mark == mark)
    ]
    over = Markup()
    for mark, sign in SIGNS.items():  # too many for a link each: one path for each kind
        plain = [group for kind, group in groups[:-LINKED] if kind == mark]
        length = 21 if mark in WRONG else 9
        paths[f"x x{sign}"] = "".join(
            f"M{x} {middle - length // 2}v{length}"
            for it in plain
            for x in range(round(it.left), round(it.right) + 1, 3)
        )
    for mark, (left, right, slots) in groups[-LINKED:]:
        shape = Markup('<use href="#{}" x="{:.1f}%"/>').format(SIGNS[mark], left / 10)
        if right - left >= NEAR:
            box = Markup('<rect class="w {}" x="{:.1f}%" width="{:.1f}%"/>')
            shape = box.format(SIGNS[mark], left / 10, max(right - left, 6) / 10)
        around = Markup('<a href="{}" tabindex="-1"><title>{}</title>{}</a>')
        over += around.format(link(slots[0]), title(times, slots), shape)
    return _svg("", height, grid, paths, Markup('<svg y="50%" class="o">{}</svg>').format(over))


def _svg(kind: str, height: int, grid: str, paths: dict[str, str], over: str = "") -> Markup:
    path = Markup('<path class="{}" d="{}"/>')
    drawn = Markup().join(path.format(name, d) for name, d in paths.items() if d)
    return Markup(
        '<svg class="strip{0}" height="{1}" aria-hidden="true">'
        '<use href="#{2}" width="100%" height="100%"/>'
        '<svg viewBox="0 0 1000 {1}" preserveAspectRatio="none">{3}</svg>{4}</svg>'
    ).format(kind, height, grid, drawn, over)


def line(
    times: Times, slots: tuple[list[Stretch], list[Stretch]], link: Callable[[Stretch], str]
) -> Markup:
    """Return the last 24 and the next 4 slots of a job, one step each, whatever its rhythm."""
    past, coming = slots
    places = ((24 - len(past) + number + 0.5) / 28 * UNITS for number in range(28))
    placed = [((x, x), it) for x, it in zip(places, [*past, *coming], strict=False)]
    return draw(times, placed, link, grid="g4", height=26)


class Column(NamedTuple):
    """The slots of many jobs in one step of time: all, those that went wrong, and planned ones."""

    x: float
    slots: int
    wrong: int
    planned: int


def columns(found: Sequence[Column], height: int) -> Markup:
    """Return many jobs in one row: a column's height is their slots, its red top the bad ones."""
    most = max((it.slots + it.planned for it in found), default=0) or 1
    paths = dict.fromkeys(("k", "kf", "kp"), "")
    for it in found:
        total = max(2, round((height - 8) * (it.slots + it.planned) / most))
        if not it.slots:
            paths["kp"] += f"M{it.x:.0f} {height}v-{total}" if it.planned else ""
            continue
        red = max(3, round(total * it.wrong / it.slots)) if it.wrong else 0
        fine = max(total - red, 0)
        paths["k"] += f"M{it.x:.0f} {height}v-{fine}" if fine else ""
        paths["kf"] += f"M{it.x:.0f} {height - fine}v-{red}" if red else ""
    return _svg(" cols", height, "g", paths)
