"""The real clock."""

import runpy
import time

from everbell.telemetry import clock


def test_the_clock_works_on_systems_without_boottime(monkeypatch):
    monkeypatch.delattr(time, "CLOCK_BOOTTIME")
    system_clock = runpy.run_path(clock.__file__)["SystemClock"]()
    assert time.monotonic() <= system_clock.monotonic() <= time.monotonic()
