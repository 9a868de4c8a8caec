"""Shows lists of runs, with the cause of each run that waits."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.run import Run
from everbell.shapes.records import RunOut
from everbell.usecases import views
from everbell.usecases.context import Services
from everbell.usecases.ledger.run_state import causes_of_waits


async def explained_runs(services: Services, runs: Sequence[Run]) -> list[RunOut]:
    """Show runs, with the present cause in ``why`` for those that are due and wait."""
    causes = await causes_of_waits(services, runs)
    shown = await views.runs(services, runs)
    return [
        replace(view, why=causes.get(run.key) or view.why)
        for run, view in zip(runs, shown, strict=True)
    ]
