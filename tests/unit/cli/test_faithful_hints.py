"""A hint that is typed as it stands does what the person asked for, or has a placeholder."""

import json
import re
from datetime import datetime, timedelta

import pytest

from everbell.shapes.reading import unknown_field
from everbell.usecases.rights import people


def hint_of(cli, *words):
    assert cli(*words) != 0
    return cli.err.partition("hint: ")[2].strip()


def schedule_hint(cli, text):
    return hint_of(cli, "schedule", "explain", text)


def zone_hint(cli, name):
    return schedule_hint(cli, f"CRON_TZ={name} 0 9 * * *")


@pytest.mark.parametrize(
    "typed", ["hold job b --for 1h", "job pause b --for 1h", "hold job b --from 1h"]
)
def test_a_hold_lasts_as_long_as_it_was_asked_to(cli, typed):
    cli("job", "create", "b", "--", "true")
    [advice] = re.findall(r"--until \w+", hint_of(cli, *typed.split()))

    cli("hold", "job", "b", *advice.replace("DURATION", "1h").split(), "--json")

    hold = json.loads(cli.out)["data"]
    length = datetime.fromisoformat(hold["until"]) - datetime.fromisoformat(hold["created_at"])
    assert abs(length - timedelta(hours=1)) < timedelta(minutes=1)


@pytest.mark.parametrize(
    ("typed", "other_meaning"),
    [
        ("run list --status succeeded", "failed"),
        ("job create a --time 17:00", "02:00"),
        ("job create a --daily", "1h"),
        ("job create a --command date", "hello"),
        ("job create a --max-duration 1h", "--min-duration"),
        ("job create a --no-schedule", "--schedule"),
        ("job create a --include mon", "--exclude"),
    ],
)
def test_an_unknown_option_is_offered_no_other_meaning(bare_cli, typed, other_meaning):
    assert other_meaning not in hint_of(bare_cli, *typed.split())


def test_an_offered_schedule_runs_at_the_times_that_were_meant(bare_cli):
    def times(text):
        assert bare_cli("schedule", "explain", text) == 0
        return re.findall(r"\d{4}-\d\d-\d\d.\d\d:\d\d", bare_cli.out)

    [offered] = re.findall("`(.+?)`", schedule_hint(bare_cli, "at 17:00"))

    assert times(offered)
    assert times(offered) == times("0 17 * * *")


def test_days_are_offered_as_the_same_number_of_hours(bare_cli):
    assert "write 168h" in schedule_hint(bare_cli, "@every 7d")


def test_mixed_times_are_offered_no_other_times(bare_cli):
    assert "9:30" not in schedule_hint(bare_cli, "every day at 7:15 and 3pm")


def test_months_are_offered_no_minutes(bare_cli):
    assert "minutes" not in schedule_hint(bare_cli, "every 5 months")


@pytest.mark.parametrize(
    "typed",
    [
        "every 5 ms",
        "every 500 milliseconds",
        "every 2 weekdays",
        "every 2 mondays",
        "@biweekly",
        "@minutely",
        "@weekdays",
        "@semiannually",
        "on today at 10:00",
        "on monday,weekday at 10:00",
        *(
            f"CRON_TZ={zone} 0 9 * * *"
            for zone in ("Asia/Mumbai", "America/Boston", "Etc/GMT+13", "Europe/Eastern", "XEST")
        ),
    ],
)
def test_another_word_is_not_taken_for_a_typo(bare_cli, typed):
    assert "did you mean" not in schedule_hint(bare_cli, typed)


def test_an_excluded_holiday_is_not_taken_for_monday(cli):
    words = ("job", "create", "a", "--every", "1h", "--exclude", "holiday", "--", "true")
    assert "did you mean" not in hint_of(cli, *words)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("every 2 dyas", "days"), ("@dialy", "@daily"), ("on wensday at 10:00", "wednesday")],
)
def test_a_typo_is_still_corrected(bare_cli, typed, meant):
    assert schedule_hint(bare_cli, typed) == f"did you mean {meant}?"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("CEST", "Europe/Berlin"),
        ("AEST", "Australia/Sydney or Australia/Brisbane"),
        ("Europe/Berln", "Europe/Berlin"),
        ("Europ/Berlin", "Europe/Berlin"),
        ("Europe/Kiew", "Europe/Kiev"),
        ("Europe-Berlin", "Europe/Berlin"),
        ("Asia/Cairo", "Africa/Cairo"),
    ],
)
def test_only_the_zone_that_was_meant_is_offered(bare_cli, typed, meant):
    assert zone_hint(bare_cli, typed) == f"did you mean {meant}?"


@pytest.mark.parametrize(("typed", "meant"), [("gmt-5", "Etc/GMT+5"), ("GMT+14", "Etc/GMT-14")])
def test_an_offset_is_offered_only_the_same_offset(bare_cli, typed, meant):
    assert re.findall(r"\w+/[\w+-]+", zone_hint(bare_cli, typed)) == [meant]


def test_the_limit_on_people_says_that_removed_ones_count(cli, monkeypatch):
    monkeypatch.setattr(people, "MAX_PEOPLE", 1)
    cli("person", "invite", "ann", "--role", "viewer")
    assert cli("person", "remove", "ann", "--yes") == 0

    assert "still count" in hint_of(cli, "person", "invite", "bob", "--role", "viewer")


def test_an_unknown_field_is_not_offered_its_opposite():
    problem = unknown_field("disabled", ["name", "enabled"], "")

    assert problem.hint == "known: name, enabled"
