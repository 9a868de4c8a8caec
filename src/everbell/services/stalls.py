"""The stalled ones among the jobs that need attention: their work is overdue."""

from everbell.core.health.health import JUDGED
from everbell.usecases.health.stalls import SHOWN, stall_of, stalls, stalls_after

__all__ = ["JUDGED", "SHOWN", "stall_of", "stalls", "stalls_after"]
