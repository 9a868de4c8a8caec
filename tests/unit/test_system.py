"""The real clock."""

import runpy
import time

from everbell import system


def test_the_clock_works_on_systems_without_boottime(monkeypatch):
    monkeypatch.delattr(time, "CLOCK_BOOTTIME")
    system_clock = runpy.run_path(system.__file__)["SystemClock"]()
    assert time.monotonic() <= system_clock.monotonic() <= time.monotonic()


def test_the_clock_of_leases_counts_the_time_asleep_but_that_of_watchdogs_does_not(monkeypatch):
    awake_s = 100.0
    asleep_s = 3600.0
    seconds_by_clock = {time.CLOCK_MONOTONIC: awake_s, time.CLOCK_BOOTTIME: awake_s + asleep_s}
    monkeypatch.setattr(time, "clock_gettime", seconds_by_clock.get)
    monkeypatch.setattr(time, "monotonic", lambda: awake_s)

    module = runpy.run_path(system.__file__)

    assert module["SystemClock"]().monotonic() == 3700.0
    assert module["awake_s"]() == 100.0
