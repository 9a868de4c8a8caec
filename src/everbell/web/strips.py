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
from everbell.domain.records import Hold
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

    def place(self, stretch: Stretch) -> tuple[float, float]:
        """Return where slots begin and end."""
        return self.x(stretch.first_us), self.x(stretch.last_us)

    @property
    def ticks(self) -> list[Tick]:
        """Lines at full local hours or days."""
        length_s = (self.to_us - self.from_us) / US
        hours = next(hours for most_s, hours in _HOURS_APART if length_s < most_s)
        at = self.times.local(self.from_us).replace(minute=0, second=0)
        if hours >= 4:
            at = at.replace(hour=0)
        ticks = []
        while (x := self.x(int(at.timestamp()) * US)) < UNITS - 15:
            is_day = at.hour == at.minute == 0
            day = f"{at:%a} {at.day}" if hours < 100 else f"{at.day} {at:%b}"
            if x > 12:
                ticks.append(Tick(x, day if is_day else f"{at:%H:%M}", is_day))
            at += timedelta(hours=hours)
        return ticks


def summary(slots: Iterable[Stretch]) -> str:
    """Return a strip in words, for people who don't see it."""
    counts = Counter[Mark]()
    for stretch in slots:
        counts[stretch.mark] += stretch.slots
    return (
        ", ".join(f"{counts[mark]:,} {WORDS[mark]}" for mark in WORDS if counts[mark]) or "no runs"
    )


def title(times: Times, group: Sequence[Stretch]) -> str:
    """Return what happened to neighboring slots of one kind: when, what and why."""
    first = group[0]
    last_us = group[-1].last_us
    slots = sum(stretch.slots for stretch in group)
    outcome = WORDS[first.mark]
    # Runs that wait side by side can have different causes.
    is_mixed = first.mark == "waiting" and any(other.why != first.why for other in group)
    why = f": {visible(first.why[:WHY_LENGTH])}" if first.why and not is_mixed else ""
    if why and first.why.startswith(outcome):  # as in "waiting for a free worker"
        outcome = why.removeprefix(": ")
        why = ""
    if slots == 1:
        return f"{times.when(first.first_us)}, {outcome}{why}"
    until = times.clock(last_us)
    return f"{times.when(first.first_us)} to {until}, {count(slots, 'run')} {outcome}{why}"


class _Group(NamedTuple):
    left: float
    right: float
    slots: list[Stretch]


def _groups(placed: Iterable[tuple[tuple[float, float], Stretch]]) -> list[_Group]:
    """Join neighbors that would touch."""
    groups: list[_Group] = []
    for (left, right), stretch in placed:
        if groups and left - groups[-1].right < NEAR:
            groups[-1].slots.append(stretch)
            groups[-1] = groups[-1]._replace(right=max(right, groups[-1].right))
        else:
            groups.append(_Group(left, right, [stretch]))
    return groups


def _base_paths(
    placed: Sequence[tuple[tuple[float, float], Stretch]], middle: int
) -> dict[str, str]:
    """Return the paths of started and planned slots by CSS class, as bands and single strokes."""
    paths = dict.fromkeys("brqp", "")
    for band, single, marks, length in (("b", "r", _STARTED, 9), ("q", "p", {"planned"}, 3)):
        previous_x = -UNITS
        matching = ((ends, stretch) for ends, stretch in placed if stretch.mark in marks)
        for left, right, slots in _groups(matching):
            if right - left >= NEAR:
                paths[band] += f"M{left:.0f} {middle}H{right:.0f}"
            elif any(stretch.mark in {"ran", "planned"} for stretch in slots):
                if previous_x < 0:
                    move = f"M{left:.0f} {middle - length // 2}"
                else:  # a relative move takes fewer bytes
                    move = f"m{round(left) - previous_x}-{length}"
                paths[single] += f"{move}v{length}"
                previous_x = round(left)
    return paths


def shade(axis: Axis, plans: Iterable[Hold]) -> Markup:
    """Return the windows of planned holds, as the background of a strip."""
    box = Markup(
        '<rect class="pause" x="{:.1f}%" width="{:.1f}%" height="100%"><title>{}</title></rect>'
    )
    boxes = Markup()
    for plan in plans:
        if plan.until_us is None or plan.created_us >= axis.to_us:
            continue
        left = axis.x(plan.created_us)
        width = max(axis.x(plan.until_us) - left, NEAR)  # a short hold stays visible
        start = axis.times.clock(plan.created_us)
        end = axis.times.clock(plan.until_us)
        boxes += box.format(left / 10, width / 10, f"Hold planned from {start} until {end}")
    return boxes


def draw(
    times: Times,
    placed: Sequence[tuple[tuple[float, float], Stretch]],
    link: Callable[[Stretch], str],
    *,
    grid: str,
    height: int = 30,
    shaded: str = "",
) -> Markup:
    """Return a strip of slots, each with its left and right end; ``grid``: the background's id."""
    middle = height // 2
    paths = _base_paths(placed, middle)
    groups = [
        (mark, group)
        for mark in list(SIGNS)[2:]  # "ran" and "planned" have only the base paths
        for group in _groups((ends, stretch) for ends, stretch in placed if stretch.mark == mark)
    ]
    over = Markup()
    for mark, sign in SIGNS.items():  # too many for a link each: one path for each kind
        plain = [group for kind, group in groups[:-LINKED] if kind == mark]
        length = 21 if mark in WRONG else 9
        paths[f"x x{sign}"] = "".join(
            f"M{x} {middle - length // 2}v{length}"
            for group in plain
            for x in range(round(group.left), round(group.right) + 1, 3)
        )
    for mark, (left, right, slots) in groups[-LINKED:]:
        shape = Markup('<use href="#{}" x="{:.1f}%"/>').format(SIGNS[mark], left / 10)
        if right - left >= NEAR:
            box = Markup('<rect class="w {}" x="{:.1f}%" width="{:.1f}%"/>')
            shape = box.format(SIGNS[mark], left / 10, max(right - left, 6) / 10)
        around = Markup('<a href="{}" tabindex="-1"><title>{}</title>{}</a>')
        over += around.format(link(slots[0]), title(times, slots), shape)
    centered = Markup('<svg y="50%" class="o">{}</svg>').format(over)
    return _svg("", height, grid, paths, under=shaded, over=centered)


def _svg(
    kind: str, height: int, grid: str, paths: dict[str, str], *, under: str, over: str = ""
) -> Markup:
    path = Markup('<path class="{}" d="{}"/>')
    drawn = Markup().join(path.format(name, d) for name, d in paths.items() if d)
    return Markup(
        '<svg class="strip{0}" height="{1}" aria-hidden="true">'
        '<use href="#{2}" width="100%" height="100%"/>{5}'
        '<svg viewBox="0 0 1000 {1}" preserveAspectRatio="none">{3}</svg>{4}</svg>'
    ).format(kind, height, grid, drawn, over, under)


def line(
    times: Times, slots: tuple[list[Stretch], list[Stretch]], link: Callable[[Stretch], str]
) -> Markup:
    """Return the last 24 and the next 4 slots of a job, one step each, whatever its rhythm."""
    past, coming = slots
    places = ((24 - len(past) + number + 0.5) / 28 * UNITS for number in range(28))
    placed = [((x, x), stretch) for x, stretch in zip(places, [*past, *coming], strict=False)]
    return draw(times, placed, link, grid="g4", height=26)


class Column(NamedTuple):
    """The slots of many jobs in one step of time: all, those that went wrong, and planned ones."""

    x: float
    slots: int
    wrong: int
    planned: int


def columns(steps: Sequence[Column], height: int, shaded: str = "") -> Markup:
    """Return many jobs in one row: a column's height is their slots, its red top the bad ones."""
    tallest = max((column.slots + column.planned for column in steps), default=0) or 1
    paths = dict.fromkeys(("k", "kf", "kp"), "")
    for column in steps:
        total = max(2, round((height - 8) * (column.slots + column.planned) / tallest))
        if not column.slots:
            if column.planned:
                paths["kp"] += f"M{column.x:.0f} {height}v-{total}"
            continue
        red = max(3, round(total * column.wrong / column.slots)) if column.wrong else 0
        fine = max(total - red, 0)
        if fine:
            paths["k"] += f"M{column.x:.0f} {height}v-{fine}"
        if red:
            paths["kf"] += f"M{column.x:.0f} {height - fine}v-{red}"
    return _svg(" cols", height, "g", paths, under=shaded)
