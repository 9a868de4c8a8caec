"""Lays out the diagram of jobs that need each other, such as a report that needs an export.

A *step* is one slot of one job. Each step is in a row below the steps that it needs.
"""

from collections.abc import Mapping
from itertools import accumulate
from statistics import fmean
from typing import NamedTuple

from everbell.domain.ledger.marks import Mark
from everbell.domain.ledger.why import DETAILS_EXPIRED
from everbell.domain.pipelines.needs import Need, NeedState, has_given_up, has_waited
from everbell.usecases.pipelines.slot_graph import Graph, Step, StepKey
from everbell.web.shared.rows import run_row

TEXT_LENGTH = 120
STEP_WIDTH = 5
"""How many times wider a step is than a line that passes through its row; as in the stylesheet."""
_WITHOUT_RUN: dict[NeedState, tuple[Mark, str]] = {
    "undecided": ("planned", "Not started yet"),
    "no_run": ("missed", "No run for this time"),
    "no_schedule": ("missed", "Has no schedule"),
    "disabled": ("held", "Disabled"),
    "no_job": ("unaccounted", "No such job"),
}


class Cell(NamedTuple):
    """A step with its mark and words; without ``need``, a line that passes through the row."""

    need: Need | None = None
    mark: Mark = "planned"
    says: str = ""
    needs: tuple[str, ...] = ()


class Line(NamedTuple):
    """A line from the row above, in percent of the width; ``is_met``: its step has succeeded."""

    from_x: float
    to_x: float
    is_met: bool


class Row(NamedTuple):
    """The lines that lead into a row, and its cells."""

    lines: list[Line]
    cells: list[Cell]


class Drawing(NamedTuple):
    """The rows of a graph; ``has_given_up``: one of its steps gave up waiting."""

    rows: list[Row]
    is_complete: bool
    has_given_up: bool


def draw(graph: Graph) -> Drawing | None:
    """Return the rows of a graph; None if no step needs another one."""
    steps = graph.steps
    if len(steps) < 2:
        return None
    depths = _depths(steps)
    # The steps that each step needs, without the edges that would close a cycle.
    sources = {
        key: [source for source in step.needs if source in steps and depths[source] < depths[key]]
        for key, step in steps.items()
    }
    rows: list[Row] = []
    above: dict[StepKey, float] = {}  # the x of each cell in the previous row, in percent
    for depth in range(max(depths.values()) + 1):
        in_row = {key: sources[key] for key in steps if depths[key] == depth}
        # A step from above that is needed further down passes through this row as a line. That cell
        # has the step's key, and its only parent is the cell with the same key in the row above.
        later = {source for key in steps if depths[key] > depth for source in sources[key]}
        parents = in_row | {key: [key] for key in above if key in later}

        order = _left_to_right(parents, above)
        widths = [STEP_WIDTH if key in in_row else 1 for key in order]
        places = {
            key: round((end - width / 2) / sum(widths) * 100, 2)
            for key, width, end in zip(order, widths, accumulate(widths), strict=True)
        }
        lines = [
            Line(above[parent], places[key], steps[parent].need.state == "succeeded")
            for key in order
            for parent in parents[key]
        ]
        rows.append(Row(lines, [_cell(steps[key], is_own=key in in_row) for key in order]))
        above = places
    runs = (step.need.run for step in steps.values())
    return Drawing(rows, graph.is_complete, any(run and has_given_up(run) for run in runs))


def _left_to_right(
    parents: Mapping[StepKey, list[StepKey]], above: Mapping[StepKey, float]
) -> list[StepKey]:
    """Sort the cells of a row by the mean place of their parents, so that few lines cross."""

    def place_and_name(key: StepKey) -> tuple[float, str]:
        name, _ = key
        places = [above[parent] for parent in parents[key]]
        mean_place = fmean(places) if places else 0
        return mean_place, name

    return sorted(parents, key=place_and_name)


def _depths(steps: Mapping[StepKey, Step]) -> dict[StepKey, int]:
    """Return the row of each step. A cycle, which simultaneous edits can create, is cut."""
    depths: dict[StepKey, int] = {}

    def depth(key: StepKey) -> int:
        if key not in depths:
            depths[key] = -1  # ends the recursion if a cycle leads back here
            source_depths = (depth(source) for source in steps[key].needs if source in steps)
            depths[key] = 1 + max(source_depths, default=-1)
        return depths[key]

    for key in steps:
        depth(key)
    return depths


def _cell(step: Step, *, is_own: bool) -> Cell:
    need = step.need
    names = tuple(name for name, _ in step.needs)
    if not is_own:
        return Cell(mark="ran" if need.state == "succeeded" else "planned")
    if need.run is None:
        return Cell(need, *_WITHOUT_RUN[need.state], names)
    row = run_row(need.run, None, length=TEXT_LENGTH)
    # Use short texts that don't name the needed jobs, because the diagram's lines show those.
    says = "Gave up waiting" if has_given_up(need.run) else row.says
    if need.state in {"queued", "skipped"} and has_waited(need.run):
        says = "Waiting" if need.state == "queued" else "Skipped with a job that it needs"
    if need.run.has_expired:
        says += f"; {DETAILS_EXPIRED}"
    return Cell(need, row.mark, says, names)
