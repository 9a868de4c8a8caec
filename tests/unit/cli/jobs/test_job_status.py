"""The cell STATUS of `job list`."""

import pytest

from everbell.cli.jobs.job_status import status_cell

HEALTHY = {
    "state": "succeeded",
    "needs_attention": False,
    "failures": 0,
    "copy": "",
    "is_held": False,
    "obstacle": "",
}
FAILED = {"state": "failed", "needs_attention": True, "failures": 1}


@pytest.mark.parametrize(
    ("fields", "cell"),
    [
        (FAILED, "failed"),
        (FAILED | {"failures": 3}, "failed 3 times"),
        (FAILED | {"failures": 3, "state": "running"}, "running, failed 3 times"),
        (FAILED | {"state": "disabled"}, "disabled"),
        (FAILED | {"state": "parked"}, "parked"),
        (FAILED | {"copy": "backup@web1"}, "failed (backup@web1)"),
        (FAILED | {"is_held": True}, "on hold, failed"),
        ({"is_held": True}, "on hold"),
        ({"obstacle": "held"}, "succeeded, hold planned"),
    ],
)
def test_a_status_fits_into_one_cell(fields, cell):
    assert status_cell(HEALTHY | fields) == cell
