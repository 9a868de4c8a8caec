"""The hint for a refused schedule, typed as it is printed, gives the times that were meant."""

import json
import re
import shlex

import pytest

from everbell.domain.advice import respelling

FILLED_IN = {"YYYY-MM-DD": "2090-01-09"}
MEANT = {
    "0 12 * * ? *": "'0 12 * * *'",
    "cron(0/15 8 ? * 2-6 *)": "'*/15 8 * * 1-5'",
    "0 9 ? * 6L 2091": "'0 0 9 * * 5L 2091'",
    "0 9 ? * 3#2 *": "'0 9 * * 2#2'",
    "0 9 ? * 2/2 *": "'0 9 * * 1,3,5'",
    "Tues & Thurs 7:15 pm": "'15 19 * * 2,4'",
    "M-F 06:00": "'0 6 * * 1-5'",
    "every 15 min 9am-4:45pm": "'*/15 9-16 * * *'",
    "every 6 hrs from 00:00 to 18:00": "'0 */6 * * *'",
    "every half hour from 09:00 to 16:30": "'*/30 9-16 * * *'",
    "once a day at 8am": "'0 8 * * *'",
    "nightly at 2am": "'0 2 * * *'",
    "9am daily": "'0 9 * * *'",
    "every other Friday at 10am": "'every 2 weeks on fri at 10:00' --start-at 2090-01-09",
    "end of the month at noon": "'0 12 L * *'",
    "the 15th at 9am": "'0 9 15 * *'",
    "quarterly at 9am": "'0 9 1 1,4,7,10 *' --start-at 2090-01-09",
    "monthly at 9am starting 2090-02-15": "'0 9 15 * *' --start-at 2090-02-15",
    "weekly starting 2090-02-15": "'0 0 * * 3' --start-at 2090-02-15",
    "every 4 months starting 2090-03-12": "'0 0 12 3/4 *'",
}


def times(cli, *words):
    assert cli("schedule", "next", "--after", "2090-01-01", "-n", "50", "--json", *words) == 0, (
        cli.err
    )
    return [slot["at"] for slot in json.loads(cli.out)["data"]]


@pytest.mark.parametrize("text", MEANT)
def test_a_hint_leads_to_the_right_times(bare_cli, text):
    assert bare_cli("schedule", "next", text) == 2
    schedule, *options = re.findall("`(.*?)`", bare_cli.err.partition("hint: ")[2])
    typed = [FILLED_IN.get(word, word) for word in " ".join(options).split()]

    hinted = times(bare_cli, schedule, *typed)
    meant = times(bare_cli, *shlex.split(MEANT[text]))

    assert hinted == meant
    assert meant != []


def test_each_row_has_an_example(monkeypatch):
    rows = respelling._ROWS
    with_all = list(map(respelling.respell, MEANT))

    for row in rows:
        monkeypatch.setattr(respelling, "_ROWS", [other for other in rows if other != row])
        assert list(map(respelling.respell, MEANT)) != with_all, row


@pytest.mark.parametrize(
    ("text", "wrong"),
    [
        ("twice a day", "`every day"),
        ("every morning", "00:00"),
        ("every 3 months starting February at 9am", "January"),
        ("first and last day of every quarter at 9am", "March"),
        ("daily at 9am except Mon-Fri", "--exclude mon`"),
        ("daily at 9am except Sundays and holidays", "--exclude sun`"),
        ("daily at 9am GMT+2", "--tz"),
        ("0 9 * * 1 UTC-5", "--tz"),
        ("daily at 9am EST and 5pm PST", "--tz"),
        ("every Monday/Thursday at 9am", "--tz"),
        ("the last and first day of each quarter at 9am", "March"),
        ("on the 25th at 8am or the Friday before, and on the 10th", "--on-day-off"),
    ],
)
def test_a_hint_does_not_drop_a_part_of_the_wish(bare_cli, text, wrong):
    assert bare_cli("schedule", "next", text) == 2

    assert wrong not in bare_cli.err.partition("hint: ")[2]


@pytest.mark.parametrize(
    "text",
    [
        "daily at 9am starting next week",
        "daily at 9am except Christmas",
        "every hour except 3am",
        "every hour from 22:00 to 02:00 except weekends",
        "every day except Sunday at 2am; Sunday at 4am",
        "weekdays at 7am, Saturday at 9am except holidays",
        "every 30 minutes starting from 8am until 6pm on weekdays",
    ],
)
def test_a_doubtful_exception_or_start_gets_only_the_names_of_the_options(bare_cli, text):
    assert bare_cli("schedule", "next", text) == 2

    assert re.findall("`(.*?)`", bare_cli.err.partition("hint: ")[2]) == ["--exclude", "--start-at"]
