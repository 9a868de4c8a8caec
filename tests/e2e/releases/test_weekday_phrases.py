"""Version 1.4 ran `the first and last weekday` on the 1st. Its jobs get the right days."""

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
from support.versions import phrase_job
from support.versions.releases import RELEASES, ReleasedNode, environment

pytestmark = pytest.mark.e2e

VERSION_1_4 = next(release for release in RELEASES if release.format == 5)
FIRST = "the first and last weekday of the month at 09:00"
LAST = "the Last and 1st weekday of the month at 09:00"
CORRECTED = "the first weekday and last weekday of the month at 09:00"


class Case(NamedTuple):
    """Version 1.4 runs from 20 April 2027 until ``stop``; 1 May and 31 July are Saturdays."""

    schedule: str
    stop: str
    upgrade: str
    days: str
    options: dict = {}


CASES = {
    "before the 1st": Case(
        FIRST, "04-30T12", "04-30T12", "04-30 05-03 05-31 06-01 06-30 07-01 07-30 08-02"
    ),
    "after the 1st": Case(
        FIRST, "05-02T12", "05-02T12", "04-30 05-01 05-31 06-01 06-30 07-01 07-30 08-02"
    ),
    "down on the 1st": Case(
        FIRST, "04-30T12", "05-02T12", "04-30 05-03 05-31 06-01 06-30 07-01 07-30 08-02"
    ),
    "weeks later": Case(
        FIRST, "06-10T12", "06-10T12", "04-30 05-01 05-31 06-01 06-30 07-01 07-30 08-02"
    ),
    "after the last weekday": Case(
        LAST, "07-30T12", "07-30T12", "04-30 05-03 05-31 06-01 06-30 07-01 07-31 08-02"
    ),
    "moved off a day off": Case(
        FIRST,
        "05-02T12",
        "05-02T12",
        "04-30 05-31 06-01 06-30 07-01 07-30 08-02",
        {"on_day_off": "previous"},
    ),
    "only once": Case(FIRST, "05-02T12", "05-02T12", "04-30", {"repeat": False}),
}


def instant(day_and_hour):
    return f"2027-{day_and_hour}:00:00Z"


@pytest.fixture(scope="module")
def databases(tmp_path_factory):
    """The database that version 1.4 leaves behind in each case."""
    directory = tmp_path_factory.mktemp("phrases")
    periods = [
        {
            "path": str(directory / name),
            "schedule": case.schedule,
            "start": instant("04-20T00"),
            "end": instant(case.stop),
            "options": case.options,
        }
        for name, case in CASES.items()
    ]
    command = [sys.executable, "-P", phrase_job.__file__, json.dumps(periods)]
    subprocess.run(command, env=environment(VERSION_1_4), check=True)
    return directory


async def upgrade(path, at):
    clock = SimpleNamespace(now_us=lambda: to_us(datetime.fromisoformat(at)))
    store = await SqliteStore.open(path, inline=True, upgrade=print)
    try:
        await correct_phrases(store, clock, history_days=365)
    finally:
        await store.close()


@pytest.mark.parametrize("name", CASES)
def test_each_month_has_its_runs_once(name, databases, tmp_path):
    case = CASES[name]
    path = shutil.copytree(databases, tmp_path / "copy") / name
    asyncio.run(upgrade(path, instant(case.upgrade)))
    # The program still has the old phrase in its code.
    with phrase_job.running(path, case.schedule, instant(case.upgrade), case.options) as time:
        time.advance_to(instant("08-10T00"))
        # Not `time.ran`, which has only the calls of this process.
        slots = [run.slot for run in time.runs("pay") if run.state == "succeeded"]
        assert [slot[5:10] for slot in slots] == case.days.split()
        verified = time.perform(verify(time.services, LOCAL, VerifyRequest()))
        assert verified.slots
        assert not verified.findings


def test_a_starting_node_corrects_stored_jobs_and_new_ones(tmp_path):
    old = ReleasedNode(VERSION_1_4, tmp_path / "node")
    old.commands(f"job create stored --schedule '{FIRST}' -- true")
    new = old.sibling()
    try:
        new.start()
        new.cli("job", "create", "new", "--schedule", FIRST, "--", "true")
        for name in ("stored", "new"):
            job = json.loads(new.cli("job", "get", name, "--json"))["data"]
            assert job["schedule"] == CORRECTED
        assert "corrected the schedule of job `stored`" in new.log()
    finally:
        new.close()
