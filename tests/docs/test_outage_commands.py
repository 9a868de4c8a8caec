"""The commands that open the page on failed runs start the runs that it promises.

Whole nodes play an outage in virtual time. The page's nights are the minutes 0 to 6 here, and the
outage covers the last three. Each command is read from the page.
"""

import asyncio

import pytest

from everbell.stores.sqlite import SqliteStore
from support.manual.pages import ROOT, blocks
from support.outages.installation import OutageInstallation
from support.outages.story import Job, OutageStory

PAGE = ROOT / "docs/how-to/failed-work.md"
SERVICE_WAS_DOWN, OLDER_NIGHTS, EVERY_PERIOD = (
    block.text.strip() for block in blocks(PAGE, "text")[:3]
)
MONDAY, TUESDAY, WEDNESDAY = 4, 5, 6
OUTAGE = range(MONDAY, WEDNESDAY + 1)


@pytest.fixture
def store():
    opened = SqliteStore.in_memory()
    yield opened
    asyncio.run(opened.close())


def nights_that_ran(installation):
    """Return the nights of the outage that the receiver has accepted since the last call."""
    calls = installation.take_calls()
    return [call.slot for call in calls if call.is_accepted and call.slot in OUTAGE]


@pytest.mark.parametrize(
    ("job", "retried"),
    [
        pytest.param(Job("backup"), [WEDNESDAY], id="default"),
        pytest.param(Job("export", misfire="all"), [MONDAY, TUESDAY, WEDNESDAY], id="misfire all"),
    ],
)
def test_after_a_service_was_down_the_command_retries_the_failed_runs(store, job, retried):
    story = OutageStory([job], broken={job.name: set(OUTAGE)})
    with OutageInstallation(store, story) as installation:
        installation.play()
        assert nights_that_ran(installation) == []

        installation.type(f"{SERVICE_WAS_DOWN} --include scheduled")  # as a script

        assert nights_that_ran(installation) == retried


def test_after_the_server_was_down_the_command_runs_the_older_nights(store):
    with OutageInstallation(store, OutageStory([Job("backup")], down=OUTAGE)) as installation:
        installation.play()
        assert nights_that_ran(installation) == [WEDNESDAY]

        installation.type(OLDER_NIGHTS)

        assert nights_that_ran(installation) == [MONDAY, TUESDAY]


@pytest.mark.parametrize(
    "job",
    [
        pytest.param(Job("export", misfire="all"), id="misfire all"),
        pytest.param(Job("export", has_template=True), id="period in the request"),
    ],
)
def test_a_job_with_periods_starts_every_night_without_a_command(store, job):
    with OutageInstallation(store, OutageStory([job], down=OUTAGE)) as installation:
        installation.play()

        assert nights_that_ran(installation) == [MONDAY, TUESDAY, WEDNESDAY]


def test_the_command_runs_the_periods_that_were_not_caught_up(store):
    job = Job("export", has_template=True, max_catch_up=1)
    with OutageInstallation(store, OutageStory([job], down=OUTAGE)) as installation:
        installation.play()
        assert nights_that_ran(installation) == [WEDNESDAY]

        installation.type(EVERY_PERIOD)

        assert nights_that_ran(installation) == [MONDAY, TUESDAY]


@pytest.mark.parametrize(
    "job",
    [
        pytest.param(Job("backup"), id="default"),
        pytest.param(Job("restart", misfire="skip"), id="misfire skip"),
        pytest.param(Job("export", has_template=True, max_catch_up=1), id="too many periods"),
    ],
)
def test_the_command_in_the_message_about_an_outage_runs_the_missed_nights(store, job):
    story = OutageStory([job], down=range(MONDAY - 1, WEDNESDAY + 1))
    with OutageInstallation(store, story) as installation:
        installation.play()
        caught_up = nights_that_ran(installation)
        [message] = installation.alerts
        command = installation.advice(with_earlier=True)[-1]

        installation.type(command)

        assert message.startswith("No node ran for 4 min")
        assert sorted(caught_up + nights_that_ran(installation)) == [MONDAY, TUESDAY, WEDNESDAY]
