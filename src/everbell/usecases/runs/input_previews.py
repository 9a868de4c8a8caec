"""Reads the inputs of a page of failed work with one query, and shortens them for a list."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from everbell.domain.run import RunKey
from everbell.domain.run_input import shown_input
from everbell.domain.work.undone import FailedWork
from everbell.shapes.input_previews import MAX_INPUT_BYTES, input_previews
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.runs import run_views


async def of_works(services: Services, actor: Actor, works: Sequence[FailedWork]) -> dict[str, str]:
    """Return a short form of each input by run id. Raises ForbiddenError."""
    actor.require("read")
    too_large = {}
    keys = []
    for work in works:
        require_on(actor, "read", work.run)
        if work.input_bytes > MAX_INPUT_BYTES:
            too_large[work.run.id] = f"{work.input_bytes // 1000:,} kB; open the run to see it"
        elif work.input_bytes:
            keys.append(work.run.key)
    if not keys:
        return too_large
    stored = await services.store.read_inputs(keys)
    return too_large | await services.offload.run(_previews, stored)


def _previews(stored: Mapping[RunKey, str]) -> dict[str, str]:
    inputs_by_job: dict[int, dict[str, dict[str, Any]]] = {}
    for key, text in stored.items():
        shown = run_views.run_input(shown_input(text))
        inputs_by_job.setdefault(key.job_id, {})[key.id] = msgspec.to_builtins(shown) or {}
    return input_previews(inputs_by_job)
