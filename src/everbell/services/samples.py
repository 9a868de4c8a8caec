"""Stores jobs together with a made-up history, for ``everbell demo``."""

from everbell.domain.times import HOUR_US
from everbell.usecases.server.samples import NODE, OUTAGES_H, WITH_OUTPUT, Sample, add

__all__ = ["HOUR_US", "NODE", "OUTAGES_H", "WITH_OUTPUT", "Sample", "add"]
