"""Version 1.4 misread `the first and last weekday`. After an upgrade, its jobs get the right days.

It read the first of the two words as a day of the month, even on a weekend. In each case, version
1.4 runs a job in virtual time from 20 April 2027, and this version continues until 10 August.
Dates are written as MM-DD, and times as MM-DDTHH in UTC.

    month    first weekday                last weekday
    April    (before the start)           04-30
    May      05-03 (05-01 is a Saturday)  05-31
    June     06-01                        06-30
    July     07-01                        07-30 (07-31 is a Saturday)
    August   08-02 (08-01 is a Sunday)    (after the end)
"""

import asyncio
import json
import shutil
import subprocess
import sys
from datetime import datetime
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from everbell.domain.schedule.base import to_us
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.context import LOCAL
from everbell.usecases.database.upgrade import correct_phrases
from everbell.usecases.ledger.verify import VerifyRequest, verify
from support.effort import deep_except
from support.versions import phrase_job
from support.versions.releases import RELEASES, ReleasedNode, environment

pytestmark = pytest.mark.e2e

VERSION_1_4 = next(release for release in RELEASES if release.format == 5)
FIRST_AND_LAST = "the first and last weekday of the month at 09:00"
"""Version 1.4 runs this on the first day, and on the last weekday."""
LAST_AND_FIRST = "the Last and 1st weekday of the month at 09:00"
"""Version 1.4 runs this on the last day, and on the first weekday."""
CORRECTED = "the first weekday and last weekday of the month at 09:00"


class Case(NamedTuple):
    """When version 1.4 stops and this one starts, and the days on which either runs the job."""

    old_stops: str
    new_starts: str
    run_days: str
    schedule: str = FIRST_AND_LAST
    options: dict = {}


CASES = {
    # The upgrade comes before the first mistake, so all days are those of the table.
    "before the 1st": Case(
        old_stops="04-30T12",
        new_starts="04-30T12",
        run_days="04-30 05-03 05-31 06-01 06-30 07-01 07-30 08-02",
    ),
    # Version 1.4 has run the job on Saturday, 05-01, so 05-03 must not repeat that run.
    "after the 1st": Case(
        old_stops="05-02T12",
        new_starts="05-02T12",
        run_days="04-30 05-01 05-31 06-01 06-30 07-01 07-30 08-02",
    ),
    # No node was up on 05-01. That slot isn't caught up, and the job runs on 05-03.
    "down on the 1st": Case(
        old_stops="04-30T12",
        new_starts="05-02T12",
        run_days="04-30 05-03 05-31 06-01 06-30 07-01 07-30 08-02",
    ),
    # The run of 05-01 is long past. August gets the right day, 08-02.
    "weeks later": Case(
        old_stops="06-10T12",
        new_starts="06-10T12",
        run_days="04-30 05-01 05-31 06-01 06-30 07-01 07-30 08-02",
    ),
    # The right time, 07-30 at 09:00, has passed without a run. So the old slot on 07-31 stays.
    "after the last weekday": Case(
        schedule=LAST_AND_FIRST,
        old_stops="07-30T12",
        new_starts="07-30T12",
        run_days="04-30 05-03 05-31 06-01 06-30 07-01 07-31 08-02",
    ),
    # Version 1.4 has moved 05-01 back to 04-30, which has a run anyway. 05-03 must not repeat it.
    "moved off a day off": Case(
        options={"on_day_off": "previous"},
        old_stops="05-02T12",
        new_starts="05-02T12",
        run_days="04-30 05-31 06-01 06-30 07-01 07-30 08-02",
    ),
    # A one-time job that has run must not run again.
    "only once": Case(
        options={"repeat": False},
        old_stops="05-02T12",
        new_starts="05-02T12",
        run_days="04-30",
    ),
}


def instant(day_and_hour):
    return f"2027-{day_and_hour}:00:00Z"


@pytest.fixture(scope="module")
def databases(tmp_path_factory):
    """A directory with the database that version 1.4 leaves behind in each case."""
    directory = tmp_path_factory.mktemp("phrases")
    periods = [
        {
            "path": str(directory / name),
            "schedule": case.schedule,
            "start": instant("04-20T00"),
            "end": instant(case.old_stops),
            "options": case.options,
        }
        for name, case in CASES.items()
    ]
    command = [sys.executable, "-P", phrase_job.__file__, json.dumps(periods)]
    subprocess.run(command, env=environment(VERSION_1_4), check=True)
    return directory


async def upgrade(path, at):
    """Upgrade the database and correct its schedules, as a node does that starts at this time."""
    clock = SimpleNamespace(now_us=lambda: to_us(datetime.fromisoformat(at)))
    store = await SqliteStore.open(path, inline=True, upgrade=print)
    try:
        await correct_phrases(store, clock, history_days=365)
    finally:
        await store.close()


def days_of_successful_runs(time):
    # Not `time.ran`, which has only the calls of this process.
    slots = [run.slot for run in time.runs("pay") if run.state == "succeeded"]
    return [slot[5:10] for slot in slots]


@pytest.mark.parametrize("name", deep_except(["after the 1st"], among=CASES))
def test_the_upgrade_neither_repeats_nor_loses_a_run_of_the_month(name, databases, tmp_path):
    case = CASES[name]
    path = shutil.copytree(databases, tmp_path / "copy") / name
    upgraded_at = instant(case.new_starts)

    asyncio.run(upgrade(path, upgraded_at))
    # The program still has the old phrase in its code.
    with phrase_job.running(path, case.schedule, upgraded_at, case.options) as time:
        time.advance_to(instant("08-10T00"))

        assert days_of_successful_runs(time) == case.run_days.split()

        # `everbell verify` finds every slot of the old and the new schedule accounted for.
        verified = time.perform(verify(time.services, LOCAL, VerifyRequest()))
        assert verified.slots
        assert not verified.findings


def schedule_of(node, job_name):
    printed = node.cli("job", "get", job_name, "--json")
    return json.loads(printed)["data"]["schedule"]


def test_a_starting_node_corrects_stored_jobs_and_new_ones(tmp_path):
    old = ReleasedNode(VERSION_1_4, tmp_path / "node")
    old.commands(f"job create stored --schedule '{FIRST_AND_LAST}' -- true")
    new = old.sibling()

    try:
        new.start()
        new.cli("job", "create", "new", "--schedule", FIRST_AND_LAST, "--", "true")

        assert schedule_of(new, "stored") == CORRECTED
        assert schedule_of(new, "new") == CORRECTED
        assert "corrected the schedule of job `stored`" in new.log()
    finally:
        new.close()
