"""The hint for a refused schedule, typed as it is printed, gives the times that were meant."""

import json
import re
import shlex

import pytest

from everbell.domain.advice import respelling

FILLED_IN = {"YYYY-MM-DD": "2090-01-09", "@HOLIDAYS.ics": "--12-25"}
MEANT = {
    "0 12 * * ? *": "'0 12 * * *'",
    "cron(0/15 8 ? * 2-6 *)": "'*/15 8 * * 1-5'",
    "0 9 ? * 6L 2091": "'0 0 9 * * 5L 2091'",
    "0 9 ? * 3#2 *": "'0 9 * * 2#2'",
    "0 9 ? * 2/2 *": "'0 9 * * 1,3,5'",
    "Mon/Wed 18:00 Europe/Berlin": "'0 18 * * 1,3' --tz Europe/Berlin",
    "04:00 EST daily until 2090-01-05": "'0 4 1-5 1 *' --tz America/New_York --end-at 2090-02-01",
    "daily at 9am starting 2090-01-04": "'0 9 * * *' --start-at 2090-01-04",
    "every six hrs starting at 8am": "'0 2,8,14,20 * * *'",
    "hourly at quarter past except between 2am and 4am": "'15 0,1,4-23 * * *'",
    "nightly at 1:30 except Sundays and Mondays": "'30 1 * * 2-6'",
    "daily at 9am except public holidays": "'0 9 * * *' --exclude --12-25",
    "on the 25th at 8am, or the Friday before": "'0 8 25 * *' --on-day-off previous",
    "25th of month at 8am or the next working day": "'0 8 25 * *' --on-day-off next",
    "every 15 min during business hours": "'*/15 9-16 * * 1-5; 0 17 * * 1-5'",
    "every half hour on weekdays 9am-4:30pm": "'*/30 9-16 * * 1-5'",
    "every hour at half past": "'30 * * * *'",
    "once an hour at 5 past": "'5 * * * *'",
    "twice a day at 8am and 8pm": "'0 8,20 * * *'",
    "twice a week on Monday and Friday at 8am": "'0 8 * * 1,5'",
    "every night at 11:30": "'30 23 * * *'",
    "Tues & Thurs 7.15 pm": "'15 19 * * 2,4'",
    "M-F 06:00": "'0 6 * * 1-5'",
    "every other hour on the half hour": "'30 */2 * * *'",
    "at quarter past every hour": "'15 * * * *'",
    "every evening at 06:30": "'30 18 * * *'",
    "Friday afternoons at 4": "'0 16 * * 5'",
    "every other Friday at 10am": "'every 2 weeks on fri at 10:00' --start-at 2090-01-09",
    "end of the month at noon": "'0 12 L * *'",
    "weekdays at 7am, weekends at 9:30am": "'0 7 * * 1-5; 30 9 * * 0,6'",
    "Mondays at 6am from November to February": "'0 6 * 1,2,11,12 1'",
    "quarterly at 9am": "'0 9 1 1,4,7,10 *'",
    "last Friday of every other month at 9am": "'0 9 * 1/2 5L' --start-at 2090-01-09",
    "second to last Monday of the month at 9am": "'0 9 L-13,L-12,L-11,L-10,L-9,L-8,L-7 * *'"
    " --exclude tue,wed,thu,fri,sat,sun",
    "Saturday after the 2nd Tuesday at 9am": "'0 9 12-18 * *' --exclude sun,mon,tue,wed,thu,fri",
    "Friday the 13th at 9am": "'0 9 13 * *' --exclude sat,sun,mon,tue,wed,thu",
    "monthly at 9am starting 2090-02-15": "'0 9 15 * *' --start-at 2090-02-15",
    "weekly starting 2090-02-15": "'0 0 * * 3' --start-at 2090-02-15",
    "every 4 months starting 2090-03-12": "'0 0 12 3/4 *'",
    "every 30 hours starting 2090-01-05 9am": "'@every 30h' --start-at 2090-01-04T03:00",
    "every day starting 2090-01-05 at 9am": "'0 9 * * *' --start-at 2090-01-05",
    "every hour at :15 on weekdays and every Sunday at 9am": "'15 * * * 1-5; 0 9 * * 0'",
    "0 9 * * 1-5 and 0 11 * * 6": "'0 9 * * 1-5; 0 11 * * 6'",
    "every 1 day at 9am": "'0 9 * * *'",
    "every 1 month": "'0 0 1 * *'",
    "every 12 months": "'0 0 1 1 *'",
    "every 3 months": "'0 0 1 1,4,7,10 *'",
    "quarterly on the 15th at 9am": "'0 9 15 1,4,7,10 *'",
    "every other month": "'0 0 1 1,3,5,7,9,11 *'",
    "last day of each quarter at 7am": "'0 7 L 3,6,9,12 *'",
    "first day of each quarter at 7am": "'0 7 1 1,4,7,10 *'",
    "the second to last day of the month at 6pm": "'0 18 L-1 * *'",
    "2nd and 4th Thursday at 2:30pm": "'30 14 * * 4#2,4#4'",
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
    examples = [*MEANT, "now and then every 9 hours"]  # `schedule next` has no --run-now
    with_all = list(map(respelling.respell, examples))

    for row in rows:
        monkeypatch.setattr(respelling, "_ROWS", [other for other in rows if other != row])
        assert list(map(respelling.respell, examples)) != with_all, row.pattern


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
