"""Draws *strips*: the small SVG timelines beside the jobs in the overview and in the job list.

Each slot has a *mark*, its outcome in one word, which is drawn as a *sign*. A filled sign means
that it ran, a hollow one that it didn't, a tall one that it needs attention, and a dot that it ran
at another time. The input is *stretches*: one or more adjacent slots with the same mark.

A job that runs every minute has too many slots for a sign each. So runs that are close together
merge into a band, and a failure is drawn on top of that band, where it stays visible.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import NamedTuple

from markupsafe import Markup

from everbell.domain.holds import Hold
from everbell.domain.ledger.marks import WRONG, Mark
from everbell.domain.times import US
from everbell.usecases.ledger.timeline import Stretch
from everbell.web.shared.hints import worded
from everbell.web.shared.words import Times, count, visible

UNITS = 1000
"""The width of a strip in SVG units, whatever its width on screen. ``x / 10`` is a percentage."""
NEAR = 5
"""Signs that are closer than this many units are drawn as one."""
LINKED = 12
"""How many signs get a tooltip and a link, the worst and newest first. It keeps pages small."""
WHY_LENGTH = 120
LINE_PLACES = (24, 4)
"""How many past and coming slots ``line`` draws."""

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
"""Each mark's symbol in ``parts.html``, by its id. A later one is drawn over an earlier one."""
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
"""Pairs of an axis length in seconds, and the hours between the ticks of a shorter axis."""


class Tick(NamedTuple):
    """A line of the time axis. ``is_day``: a day begins there."""

    x: float
    label: str
    is_day: bool


@dataclass(frozen=True, slots=True)
class Axis:
    """A time axis on which now is at three quarters."""

    times: Times
    past_us: int  # how far back it reaches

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
        """The interval within which a job's slots are merged into stretches.

        It is 2 units wide, so stretches in adjacent intervals are closer than ``NEAR``, and join.
        """
        return (self.to_us - self.from_us) * 2 // UNITS

    def x(self, at_us: int) -> float:
        """Return the position of a time in units. A time outside the axis gets its nearest end."""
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
        # Leave the first 12 and the last 15 units free of ticks.
        while (x := self.x(int(at.timestamp()) * US)) < UNITS - 15:
            is_day = at.hour == at.minute == 0
            # "Mon 3", or "3 Jun" on the longest axis, whose ticks are 120 hours apart.
            day = f"{at:%a} {at.day}" if hours < 100 else f"{at.day} {at:%b}"
            if x > 12:
                ticks.append(Tick(x, day if is_day else f"{at:%H:%M}", is_day))
            at += timedelta(hours=hours)
        return ticks


def summary(slots: Iterable[Stretch]) -> str:
    """Return a strip in words, for screen readers: "23 succeeded, 1 failed"."""
    counts = Counter[Mark]()
    for stretch in slots:
        counts[stretch.mark] += stretch.slots
    return (
        ", ".join(f"{counts[mark]:,} {WORDS[mark]}" for mark in WORDS if counts[mark]) or "no runs"
    )


def title(times: Times, group: Sequence[Stretch]) -> str:
    """Return the tooltip for neighboring slots with the same mark: when, what and why."""
    first = group[0]
    last_us = group[-1].last_us
    slots = sum(stretch.slots for stretch in group)
    outcome = WORDS[first.mark]
    # Runs that wait side by side can have different causes.
    is_mixed = first.mark == "waiting" and any(other.why != first.why for other in group)
    reason = worded(first.why)
    why = f": {visible(reason[:WHY_LENGTH])}" if reason and not is_mixed else ""
    if why and reason.startswith(outcome):  # as in "waiting for a free worker"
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
    """Join stretches that would touch. Each comes with its left and right end, in time order."""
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
    """Return the bottom layer of a strip, as SVG path data by CSS class.

    Started slots form bands (class ``b``), or single strokes (``r``) where they are far apart.
    Planned slots do the same with ``q`` and ``p``. ``middle`` is the y of the center line.
    """
    paths = dict.fromkeys("brqp", "")
    # `length` is the height of a single stroke, in pixels.
    for band, single, marks, length in (("b", "r", _STARTED, 9), ("q", "p", {"planned"}, 3)):
        previous_x = -UNITS  # negative until the first stroke
        matching = ((ends, stretch) for ends, stretch in placed if stretch.mark in marks)
        for left, right, slots in _groups(matching):
            if right - left >= NEAR:
                paths[band] += f"M{left:.0f} {middle}H{right:.0f}"
            elif any(stretch.mark in {"ran", "planned"} for stretch in slots):
                # Other marks need no stroke here, because `draw` gives them their own sign.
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
    """Return the strip of one job. ``placed`` has each stretch with its left and right end.

    ``grid`` is the id of the SVG symbol for the background, and ``shaded`` the result of ``shade``.
    """
    middle = height // 2
    paths = _base_paths(placed, middle)

    # Group the other marks in the order of SIGNS, so that the worst and newest come last.
    groups = [
        (mark, group)
        for mark in list(SIGNS)[2:]  # "ran" and "planned" have only the base paths
        for group in _groups((ends, stretch) for ends, stretch in placed if stretch.mark == mark)
    ]
    over = Markup()

    # All but the last LINKED groups are plain strokes, 3 units apart, in one path for each mark.
    # Its CSS classes are "x xf" for failures, for example. Problems are 21 pixels tall instead of
    # 9.
    for mark, sign in SIGNS.items():
        plain = [group for kind, group in groups[:-LINKED] if kind == mark]
        length = 21 if mark in WRONG else 9
        paths[f"x x{sign}"] = "".join(
            f"M{x} {middle - length // 2}v{length}"
            for group in plain
            for x in range(round(group.left), round(group.right) + 1, 3)
        )

    # The last groups get a link and a tooltip. Each is the mark's symbol, or a box (class "w") of
    # at least 6 units if the group is wide.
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
    """Return a strip of a job's last 24 and next 4 slots, evenly spaced whatever their times."""
    past, coming = slots
    places = ((24 - len(past) + number + 0.5) / 28 * UNITS for number in range(28))
    placed = [((x, x), stretch) for x, stretch in zip(places, [*past, *coming], strict=False)]
    # The background "g4" has a line for now, and shades the last 4 places.
    return draw(times, placed, link, grid="g4", height=26)


class Column(NamedTuple):
    """The slots of many jobs in one interval of the axis."""

    x: float
    slots: int  # without the planned ones
    wrong: int  # those of `slots` that need attention
    planned: int


def columns(steps: Sequence[Column], height: int, shaded: str = "") -> Markup:
    """Return a bar chart of many jobs' slots, with those that need attention as a red top."""
    tallest = max((column.slots + column.planned for column in steps), default=0) or 1
    # The CSS classes: "k" for slots that are fine, "kf" for the red top, "kp" for planned slots.
    paths = dict.fromkeys(("k", "kf", "kp"), "")
    for column in steps:
        # Heights are in pixels. The minimums keep a single slot or failure visible.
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
