"""A new schedule does what its words say. With two meanings, it is refused with both spellings."""

import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.schedule.base import to_us

YEAR = datetime.now(UTC).year + 2
ACTION = {"kind": "command", "argv": ["true"]}


def create(cli, *options, name="a"):
    return cli("job", "create", name, *options, "--", "true")


def stored(cli, name="a"):
    assert cli("job", "get", name, "-o", "json") == 0, cli.err
    answer = json.loads(cli.out)
    return answer.get("data", answer)


def next_runs(cli, count, name="a"):
    assert cli("job", "next", name, "-n", str(count), "-o", "json") == 0, cli.err
    answer = json.loads(cli.out)
    rows = answer["data"] if isinstance(answer, dict) else answer
    zone = ZoneInfo(stored(cli, name)["timezone"])
    return [f"{datetime.fromisoformat(row['at']).astimezone(zone):%m-%d %H:%M}" for row in rows]


def apply(cli, fields, **file):
    job = {"name": "a", "action": ACTION, **fields}
    Path("jobs.json").write_text(json.dumps({"jobs": [job], **file}))
    return cli("apply", "-f", "jobs.json")


def spellings(cli):
    return re.findall("`([^`]+)`", cli.err.partition("hint:")[2])


def slots(text):
    """Return the first slots of a text in a job that was created at the start of ``YEAR``."""
    start_us = to_us(datetime(YEAR, 1, 1, tzinfo=UTC))
    job = Definition(name="a", action=CommandAction(argv=()), schedule=text)
    return compile_schedule(job, "-", start_us).slots_us(start_us, 200)


# The trap, and what most of its authors mean.
TRAPS = {
    "* 2 * * *": "0 2 * * *",
    "*/1 2 * * *": "0 2 * * *",
    "* */2 * * *": "0 */2 * * *",
    "* 1,3,6 * * *": "0 1,3,6 * * *",
    "0 * 2 * * *": "0 2 * * *",
    "CRON_TZ=Asia/Tokyo * 2 * 6 mon": "CRON_TZ=Asia/Tokyo 0 2 * 6 mon",
    "0 7 * * *; * 2 * * sun": "0 7 * * *; 0 2 * * sun",
    "*/120 * * * *": "0 */2 * * *",
    "*/90 * * * *": "@every 90m",
    "*/120 9-17 * * 1-5": "0 9,11,13,15,17 * * 1-5",
    "TZ=Asia/Tokyo */90 9-12 1 * *": "TZ=Asia/Tokyo 0 9,12 1 * *; 30 10 1 * *",
    "*/61 0-11 * * sat": "every 61 minutes from 00:00 to 11:59 on saturday",
    "*/90 * * * * *": "@every 90s",
    "0 9 1-7 * MON": "the 1st Monday of the month at 09:00",
    "0 9 8-14 3 1,5": "0 9 * 3 MON#2,FRI#2",
    "30 6 25-31 * 0": "the last Sunday of the month at 06:30",
    "* 2 1-7 * 7": "the 1st Sunday of the month at 02:00",
    "0 0 9 ? * 2-6": "every weekday at 09:00",
    "0 0 9 ? * 6L": "the last Friday of the month at 09:00",
    "0 0 9 ? * 1,7": "weekends at 09:00",
    "0 0 9 ? * 2/2": "0 9 * * mon,wed,fri",
}


@pytest.mark.parametrize(("trap", "meant"), TRAPS.items())
def test_a_trap_is_refused_with_two_spellings_that_work(cli, trap, meant):
    assert create(cli, "--schedule", trap) != 0
    as_meant, as_cron = spellings(cli)

    assert create(cli, "--schedule", as_meant, name="meant") == 0, cli.err
    assert create(cli, "--schedule", as_cron, name="cron") == 0, cli.err

    assert slots(stored(cli, "meant")["schedule"]) == slots(meant)
    assert slots(stored(cli, "cron")["schedule"]) == slots(trap)


@pytest.mark.parametrize(
    ("trap", "shortest", "longest"),
    [
        ("15 */36 * * *", 1.5, 1.5),
        ("15 */48 * * *", 2, 2),
        ("0 9 */45 * *", 45, 45),
        ("0 9 1 */13 *", 393, 397),
    ],
)
def test_the_spelling_of_a_long_step_keeps_its_distance(cli, trap, shortest, longest):
    assert create(cli, "--schedule", trap) != 0
    as_meant, as_cron = spellings(cli)

    assert create(cli, "--schedule", as_meant) == 0, cli.err

    first_us, second_us, *_ = slots(stored(cli)["schedule"])
    assert shortest <= timedelta(microseconds=second_us - first_us) / timedelta(1) <= longest
    assert slots(as_cron) == slots(trap)


@pytest.mark.parametrize(
    "text",
    [
        "* 9-17 * * *",
        "*/60 * * * *",
        "*/7 * * * *",
        "0 0 31 * *",
        "0 9 1,15 * mon",
        "0 0 9 ? * FRI",
    ],
)
def test_cron_with_one_meaning_is_stored_as_it_is(cli, text):
    assert create(cli, "--schedule", text) == 0

    assert stored(cli)["schedule"] == text


def test_an_override_with_a_trap_is_refused(cli):
    assert create(cli, "--every", "1h") == 0

    assert cli("job", "edit", "a", "--override", "* 2 * * *") != 0

    assert stored(cli)["override"] is None


KEPT = [
    {"schedule": "* 2 * * *"},
    {"schedule": "0 9 * * *", "timezone": "EST"},
    {"schedule": "the 31st of every month at 09:00"},
    {"schedule": f"every day starting {YEAR}-03-01T09:00"},
    {"schedule": "@every 1h", "start_at": f"{YEAR}-03-01T00:00:00Z", "anchor_at": None},
    {
        "schedule": "every 3 months on the 1st at 09:00",
        "timezone": "America/Chicago",
        "start_at": f"{YEAR}-04-01T00:00:00Z",
    },
]


@pytest.mark.parametrize("fields", KEPT, ids=[fields["schedule"] for fields in KEPT])
def test_a_stored_text_keeps_its_meaning_through_files_edits_and_restores(cli, fields):
    assert apply(cli, fields, format_version=1) == 0, cli.err

    assert apply(cli, fields | {"description": "from a file"}) == 0, cli.err
    assert cli("job", "edit", "a", "--jitter", "1s") == 0, cli.err
    assert stored(cli).items() >= fields.items()
    assert cli("job", "edit", "a", "--schedule", "0 5 * * *", "--tz", "America/Chicago") == 0, (
        cli.err
    )
    assert cli("job", "restore", "a", "1") == 0, cli.err
    assert stored(cli).items() >= fields.items()
    assert cli("job", "delete", "a", "--yes") == 0
    assert cli("job", "undelete", "a") == 0, cli.err
    assert stored(cli).items() >= fields.items()


def test_an_imported_line_keeps_its_meaning(cli):
    Path("crontab").write_text("# a\n* 2 * * * true\n")

    assert cli("import", "crontab", "crontab") == 0, cli.err

    assert stored(cli, "1")["schedule"] == "* 2 * * *"


def test_the_spec_of_scheduler0_keeps_its_meaning(cli):
    assert apply(cli, {"spec": "* 2 * * *"}) == 0, cli.err

    assert stored(cli)["schedule"] == "* 2 * * *"


# What is typed, and its first runs.
MEANT = [
    (
        {"schedule": "the 31st of every month at 09:00", "start_at": f"{YEAR}-03-02"},
        ["03-31 09:00", "04-30 09:00"],
    ),
    (
        {"schedule": "every month on the 15th and 31st at 09:30", "start_at": f"{YEAR}-04-02"},
        ["04-15 09:30", "04-30 09:30"],
    ),
    ({"schedule": "@every 5h", "start_at": f"{YEAR}-01-05T09:00"}, ["01-05 09:00", "01-05 14:00"]),
    (
        {"schedule": f"every 100 days starting {YEAR}-01-05 09:00", "exclude": ["--01-05"]},
        [f"{datetime(YEAR, 1, 5) + timedelta(100):%m-%d} 09:00"],
    ),
    (
        {"schedule": f"every day starting {YEAR}-01-05 09:00", "exclude": ["--01-06..--06-30"]},
        ["01-05 09:00", "07-01 09:00"],
    ),
    (
        {"schedule": "every 3 months on the 1st at 09:00", "start_at": f"{YEAR}-04-01T00:00:00Z"},
        ["04-01 09:00", "07-01 09:00"],
    ),
    (
        {"schedule": f"every 3 days at 09:00 starting {YEAR}-04-01T00:00Z"},
        ["04-01 09:00", "04-04 09:00"],
    ),
    (
        {"schedule": "every 3 days at 19:00", "start_at": f"{YEAR}-03-31T19:00"},
        ["03-31 19:00", "04-03 19:00"],
    ),
    (
        {"schedule": "0 18 * * *", "start_at": f"{YEAR}-03-02", "end_at": f"{YEAR}-03-03"},
        ["03-02 18:00", "03-03 18:00"],
    ),
]
each_meant = pytest.mark.parametrize(
    ("fields", "runs"),
    MEANT,
    ids=[fields["schedule"].partition(" starting")[0] for fields, _ in MEANT],
)


@each_meant
def test_a_new_job_runs_as_its_words_say(cli, fields, runs):
    assert apply(cli, fields | {"timezone": "America/Chicago"}) == 0, cli.err

    assert next_runs(cli, len(runs)) == runs


@each_meant
def test_the_same_file_changes_nothing(cli, fields, runs):
    assert apply(cli, fields | {"timezone": "America/Chicago"}) == 0, cli.err

    assert apply(cli, fields | {"timezone": "America/Chicago"}) == 0, cli.err

    assert stored(cli)["version"] == 1
    assert "change " not in cli.out


def test_an_interval_runs_at_its_new_start(cli):
    assert create(cli, "--every", "5h", "--start-at", f"{YEAR}-01-05T09:00") == 0

    assert cli("job", "edit", "a", "--every", "7h", "--start-at", f"{YEAR}-01-03T08:30") == 0

    assert next_runs(cli, 2) == ["01-03 08:30", "01-03 15:30"]


@pytest.mark.parametrize("in_text", [False, True])
def test_a_zone_without_summer_time_is_refused_with_two_that_work(cli, in_text):
    option = "--schedule" if in_text else "--tz"
    rest = ("--start-at", f"{YEAR}-07-01T12:00Z", *(() if in_text else ("--cron", "0 9 * * *")))
    assert create(cli, option, "TZ=EST 0 9 * * *" if in_text else "EST", *rest) != 0
    local, fixed = spellings(cli)

    assert create(cli, option, local, *rest, name="local") == 0, cli.err
    assert create(cli, option, fixed, *rest, name="fixed") == 0, cli.err

    assert stored(cli, "local")["next_run"] == f"{YEAR}-07-01T13:00:00Z"
    assert stored(cli, "fixed")["next_run"] == f"{YEAR}-07-01T14:00:00Z"


def test_counted_months_that_lack_their_day_are_refused_with_a_spelling(cli):
    assert (
        create(cli, "--schedule", f"every 3 months on the 31st at 09:00 starting {YEAR}-03-31") != 0
    )
    [meant] = spellings(cli)

    assert create(cli, "--schedule", meant) == 0, cli.err

    assert next_runs(cli, 2) == ["03-31 09:00", "06-30 09:00"]


def test_counted_months_that_all_have_their_day_get_no_warning(cli):
    assert (
        create(cli, "--schedule", f"every 6 months on the 31st at 09:00 starting {YEAR}-01-31") == 0
    )

    assert "does not exist" not in cli.err


def test_a_day_as_the_end_includes_that_day(cli):
    assert create(cli, "--every", "1s", "--end-at", "tomorrow") == 0

    assert stored(cli)["end_at"].endswith("T23:59:59Z")


def test_the_last_day_of_the_calendar_can_be_the_end(cli):
    assert (
        create(cli, "--cron", "0 9 * * *", "--tz", "America/Chicago", "--end-at", "9999-12-31") == 0
    )

    assert cli("job", "get", "a") == 0


def test_an_unreadable_start_is_answered_with_a_local_example(cli):
    assert apply(cli, {"schedule": "@daily", "start_at": "01.04.2027"}) != 0

    assert not re.search(r":00Z", cli.err)


def test_at_does_not_end_a_recurring_job(cli):
    assert create(cli, "--schedule", "0 2 * * *") == 0

    assert cli("job", "edit", "a", "--at", "03:00") != 0

    assert stored(cli)["schedule"] == "0 2 * * *"


def test_at_with_once_makes_a_recurring_job_a_one_time_job(cli):
    assert create(cli, "--schedule", "0 2 * * *") == 0

    assert cli("job", "edit", "a", "--at", f"{YEAR}-01-05T03:00", "--once") == 0

    assert next_runs(cli, 2) == ["01-05 03:00"]


def test_forever_with_a_kept_namesake_is_refused_with_a_command_that_erases_it(cli):
    assert create(cli, "--every", "1h") == 0
    assert cli("job", "delete", "a", "--yes") == 0
    assert create(cli, "--every", "2h") == 0

    assert cli("job", "delete", "a", "--forever", "--yes") != 0
    erase, _ = spellings(cli)
    assert cli(*erase.split()[1:], "--yes") == 0, cli.err

    assert stored(cli)["schedule"] == "@every 2h"
    assert cli("job", "undelete") == 0
    assert "no deleted jobs" in cli.err


@pytest.mark.parametrize(
    ("options", "exclusions"),
    [
        (["--exclude=--12-26"], ["--12-25", "2020-01-01"]),
        (["--add-exclude=--12-26"], ["--12-25", "2020-01-01", "--12-26"]),
        (["--no-exclude", "--exclude=--12-26"], ["--12-26"]),
        (["--exclude=--12-25", "--exclude=--12-26"], ["--12-25", "--12-26"]),
        (["--no-exclude"], []),
    ],
)
def test_an_edit_drops_a_coming_exclusion_only_on_request(cli, options, exclusions):
    assert create(cli, "--every", "1h", "--exclude=--12-25", "--exclude=2020-01-01") == 0

    cli("job", "edit", "a", *options)

    assert stored(cli)["exclude"] == exclusions


def test_an_unchanged_file_keeps_a_stored_interval_of_days(cli):
    fields = {"schedule": f"every day starting {YEAR}-03-01 09:00"}
    assert apply(cli, fields, format_version=1) == 0, cli.err

    assert apply(cli, fields) == 0, cli.err

    assert stored(cli)["version"] == 1


def test_an_earlier_starting_replaces_the_first(cli):
    create(cli, "--schedule", f"every day starting {YEAR}-03-01 09:00")

    cli("job", "edit", "a", "--schedule", f"every day starting {YEAR}-02-01 09:00")

    assert next_runs(cli, 1) == ["02-01 09:00"]


@pytest.mark.parametrize(
    ("unit", "every", "runs"),
    [
        ("week", "2w", ["02-01 09:00", "02-15 09:00"]),
        ("day", "12h", ["02-01 09:00", "02-01 21:00"]),
    ],
)
def test_a_new_interval_keeps_the_first_run(cli, unit, every, runs):
    create(cli, "--schedule", f"every {unit} starting {YEAR}-02-01 09:00")

    assert cli("job", "edit", "a", "--every", every) == 0, cli.err

    assert next_runs(cli, 2) == runs


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("fields", KEPT[:4], ids=[fields["schedule"] for fields in KEPT[:4]])
def test_needs_copies_a_stored_text_with_its_meaning(cli, fields, is_new):
    assert apply(cli, fields, format_version=1) == 0, cli.err

    if is_new:
        assert create(cli, "--needs", "a", name="b") == 0, cli.err
    else:
        create(cli, name="b")
        assert cli("job", "edit", "b", "--needs", "a") == 0, cli.err

    assert next_runs(cli, 40, "b") == next_runs(cli, 40)


def test_a_new_start_in_an_export_is_refused_until_its_old_anchor_is_removed(cli):
    create(cli, "--every", "6h", "--start-at", f"{YEAR}-02-01T09:00", "--tz", "UTC")
    moved = {"schedule": "@every 6h", "start_at": f"{YEAR}-02-01T10:30"}

    assert apply(cli, moved | {"anchor_at": stored(cli)["anchor_at"]}, format_version=1) != 0
    assert "remove `anchor_at`" in cli.err
    assert apply(cli, moved, format_version=1) == 0, cli.err

    assert "02-01 16:30" in next_runs(cli, 2)
