"""Simulates what an outage would do to jobs, with the planner and a virtual clock."""

from everbell.usecases.ledger.simulate import (
    DOWN_MAX,
    SLOTS_MAX,
    SPAN,
    TAKES_MAX_S,
    JobResult,
    Simulated,
    SimulateRequest,
    SlotResult,
    simulate,
)

__all__ = [
    "DOWN_MAX",
    "SLOTS_MAX",
    "SPAN",
    "TAKES_MAX_S",
    "JobResult",
    "SimulateRequest",
    "Simulated",
    "SlotResult",
    "simulate",
]
