"""A note about the times of pings, and hints about lists in schedules."""

import json
import re

import pytest


@pytest.mark.parametrize(("grace", "has_note"), [("26h", False), ("25h", True)])
def test_an_interval_suits_pings_if_the_grace_covers_it(cli, grace, has_note):
    assert cli("job", "create", "laptop", "--external", "--every", "26h", "--grace", grace) == 0

    assert ("give it the cron schedule" in cli.err) == has_note


@pytest.mark.parametrize(
    ("first", "separator", "second"),
    [
        ("2027-12-25", ",", "2027-12-27"),
        ("2027-12-25", " ", "2027-12-27"),
        ("--12-25", ", ", "--12-26"),
        ("2027-12-24..2027-12-26", ",", "2027-12-31"),
        ("sat", ",", "2027-12-31"),
    ],
)
def test_listed_dates_are_led_to_one_option_each(cli, first, separator, second):
    create = ["job", "create", "a", "--schedule", "@daily"]
    cli(*create, "--exclude", first + separator + second, "--", "true")
    advice = re.search(r"repeat the option: (.*?),", cli.err)[1]
    options = advice.replace("DATE", first, 1).replace("DATE", second).split()

    cli(*create, *options, "--json", "--", "true")

    assert json.loads(cli.out)["data"]["exclude"] == [first, second]


@pytest.mark.parametrize(
    ("zone", "hint"),
    [
        ("America/New_York", "make a job for each time zone"),
        ("Europe/London", "write CRON_TZ= once, in front"),
    ],
)
def test_only_the_same_zone_may_be_left_out_of_a_part(bare_cli, zone, hint):
    bare_cli("schedule", "explain", f"CRON_TZ=Europe/London 0 9 * * *; CRON_TZ={zone} 0 8 * * *")

    assert f"hint: {hint}" in bare_cli.err
