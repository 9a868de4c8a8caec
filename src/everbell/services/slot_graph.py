"""Follows ``needs`` through the ledger: what a run waits for, and which runs wait for it."""

from everbell.usecases.pipelines.slot_graph import (
    RETRIES_MAX,
    SEARCHED_MAX,
    STEPS_MAX,
    Downstream,
    Graph,
    Step,
    StepKey,
    downstream_of,
    graph_of,
    key_of,
    repair_hint,
    waits_text,
)

__all__ = [
    "RETRIES_MAX",
    "SEARCHED_MAX",
    "STEPS_MAX",
    "Downstream",
    "Graph",
    "Step",
    "StepKey",
    "downstream_of",
    "graph_of",
    "key_of",
    "repair_hint",
    "waits_text",
]
