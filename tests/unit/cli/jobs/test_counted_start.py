"""The start of counted days and weeks: how to give it, how it is shown, and what a change does."""

import html
import json
import re
from pathlib import Path

import pytest

from support.callers.interfaces import Interfaces

DAYS = "every 3 days at 03:00"
WEEKS = "every 2 weeks on Monday at 09:00"
JOB = {"name": "a", "schedule": DAYS, "action": {"kind": "command", "argv": ["true"]}}


def apply(cli, *jobs):
    Path("jobs.json").write_text(json.dumps({"jobs": jobs}))
    return cli("apply", "-f", "jobs.json")


@pytest.mark.parametrize("text", [DAYS, WEEKS, "every other day at 9am"])
@pytest.mark.parametrize(
    ("command", "action"), [("job create a --schedule", ["--", "true"]), ("schedule explain", [])]
)
def test_a_command_takes_the_advised_start(cli, command, action, text):
    words = [*command.split(), text]
    assert cli(*words, *action) == 2

    option = re.search("constant date.*`(.+)`", cli.err)[1]

    assert cli(*words, *option.split(), *action) == 0


@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_file_takes_the_advised_start(cli, names):
    jobs = [JOB | {"name": name} for name in names]
    assert apply(cli, *jobs) == 2

    field, value = re.search("set `(.+)` to `(.+)`", cli.err).groups()

    assert apply(cli, *(job | {field: json.loads(value)} for job in jobs)) == 0


def test_the_form_takes_the_advised_start_and_the_page_shows_it_in_the_zone(cli):
    typed = {"name": "a", "project": "shop", "kind": "command", "argv": "/bin/true"}
    with Interfaces(cli, ("shop",)) as interfaces:
        interfaces.open("jobs/new")
        page = interfaces.press(
            "Create job", when="cron", cron=DAYS, timezone="Asia/Tokyo", **typed
        )
        text = html.unescape(re.sub("<.*?>|`", "", page.html))
        [start] = set(re.findall(r'enter (\S+) as "Not before"', text))

        page = interfaces.press("Create job", start=start)

        assert "set start_at" not in text
        assert list(interfaces.jobs("shop")) == ["a"]
        assert f"{start} 00:00:00 JST" in page.html


def test_a_start_is_confirmed_with_the_date_that_counts(cli):
    options = ("--tz", "America/New_York", "--start-at", "2090-02-01T00:00:00Z")

    assert cli("job", "create", "a", "--schedule", DAYS, *options, "--", "true") == 0

    assert "from 2090-02-01 00:00:00 EST" in cli.out + cli.err


@pytest.mark.parametrize(
    ("schedule", "change", "is_moved"),
    [
        (DAYS, {"start_at": "2020-01-02"}, True),
        (WEEKS, {"start_at": "2020-01-08"}, True),
        (DAYS, {"start_at": "2020-01-04"}, False),
        (DAYS, {"start_at": "2020-01-04", "schedule": "every 3 days at 04:00"}, False),
        (DAYS, {"timezone": "America/New_York"}, False),
        ("0 3 * * *", {"start_at": "2090-01-01"}, False),
    ],
)
def test_only_a_start_that_moves_the_next_run_gets_a_warning(cli, schedule, change, is_moved):
    job = JOB | {"schedule": schedule, "start_at": "2020-01-01"}
    assert apply(cli, job) == 0

    assert apply(cli, job | change) == 0

    assert cli.err.count("job `a` has a changed start") == is_moved
