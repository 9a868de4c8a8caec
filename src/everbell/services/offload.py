"""Runs the computations of requests in threads, so that they don't block the event loop."""

from everbell.usecases.offload import (
    MAX_CALLERS,
    MAX_CPU_S,
    SLICE_S,
    InPlace,
    Offload,
    P,
    RequestThreads,
    T,
)

__all__ = ["MAX_CALLERS", "MAX_CPU_S", "SLICE_S", "InPlace", "Offload", "P", "RequestThreads", "T"]
