"""How long tests search with random input. ``make test-deep`` raises the effort."""

import os

import pytest

EFFORT = int(os.environ.get("EFFORT", "1"))
IS_DEEP = EFFORT > 1
"""Whether the tests and cases with the marker ``deep`` run."""


def deep_except(usual, *, among):
    """Return the cases ``among`` for ``parametrize``, all but the usual ones marked ``deep``."""
    cases = []
    for case in among:
        values = case if isinstance(case, tuple) else (case,)
        marks = () if case in usual else pytest.mark.deep
        cases.append(pytest.param(*values, marks=marks))
    return cases
