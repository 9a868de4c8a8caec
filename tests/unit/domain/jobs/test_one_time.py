"""A change of a one-time job doesn't bring back a run that a user has skipped."""

import pytest
from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.carry_over import carry_over
from everbell.domain.jobs.edited_job import Past
from everbell.domain.times import US
from support.contracts.making import definition

HOUR_US = 3600 * US
MIDNIGHT_US = 1_893_456_000 * US  # 2030-01-01 in UTC
NOON_US = MIDNIGHT_US + 12 * HOUR_US


@pytest.mark.parametrize(
    ("skipped", "expected_us"),
    [((), NOON_US - HOUR_US), ((NOON_US,), NOON_US)],
    ids=["a planned slot moves", "a skipped slot stays"],
)
def test_a_new_time_zone_moves_the_only_slot_unless_it_was_skipped(skipped, expected_us):
    in_utc = Job(
        id=1,
        uuid="uuid",
        project_id=1,
        definition=definition(schedule="0 12 * * *", repeat=False),
        version=1,
        enabled=True,
        created_us=MIDNIGHT_US,
        updated_us=MIDNIGHT_US,
        next_slot_us=NOON_US,
    )
    in_berlin = replace(in_utc, definition=replace(in_utc.definition, timezone="Europe/Berlin"))

    carried = carry_over(in_utc, in_berlin, Past(skipped=skipped), MIDNIGHT_US + HOUR_US)

    assert carried.job.next_slot_us == expected_us
