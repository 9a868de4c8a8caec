"""Set-up that all unit tests share."""

import os

import pytest

from everbell.domain.schedule import parse


@pytest.fixture(autouse="MUTANT_UNDER_TEST" in os.environ)
def fresh_schedules():
    """A mutant is forked from a process that has passed the tests, and must not use its cache."""
    parse._parse.cache_clear()
