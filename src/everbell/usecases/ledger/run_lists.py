"""Shows lists of runs, with the cause of each run that waits."""

from collections.abc import Sequence

from msgspec import UNSET
from msgspec.structs import replace

from everbell.domain.ledger.why import waiting_code
from everbell.domain.run import Run
from everbell.shapes.records import RunOut
from everbell.usecases.context import Services
from everbell.usecases.ledger.run_state import Explanation, explain_waits
from everbell.usecases.runs import run_views


async def explained_runs(services: Services, runs: Sequence[Run]) -> list[RunOut]:
    """Show runs, with the present cause in ``why`` for those that are due and wait."""
    causes = await explain_waits(services, runs)
    shown = await run_views.runs(services, runs)
    explained = []
    for run, view in zip(runs, shown, strict=True):
        cause = causes.get(run.key)
        if cause is None or not cause.text:
            cause = Explanation(view.why, code=view.why_code or waiting_code(run))
        explained.append(with_explanation(view, cause))
    return explained


def with_explanation(view: RunOut, explanation: Explanation) -> RunOut:
    """Return a run with the ``why`` and ``why_code`` of an explanation."""
    return replace(view, why=explanation.text, why_code=str(explanation.code) or UNSET)
