"""The hint for a refused schedule says where words belong that a schedule can't have."""

import re

import pytest


def hint_for(cli, text):
    assert cli("schedule", "next", text) == 2
    return cli.err.partition("hint: ")[2]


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
def test_an_exception_or_a_start_gets_the_names_of_the_options(bare_cli, text):
    assert re.findall("`(.*?)`", hint_for(bare_cli, text)) == ["--exclude", "--start-at"]


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("daily at 9am until 2090-01-05", "`--end-at`"),
        ("daily at 9am EST", "`--tz`"),
        ("0 9 * * 1 Europe/Berlin", "`--tz`"),
        ("tomorrow at 9am", "`@at YYYY-MM-DDTHH:MM`"),
        ("every hour at :15 on weekdays and every Sunday at 9am", "with `;`"),
        ("weekdays at 7am and sat at 9am", "with `;`"),
        ("0 9 * * 1-5 and 0 11 * * 6", "with `;`"),
        ("0 12 * * ? *", "name the weekdays"),
        ("cron(0/15 8 ? * 2-6 *)", "name the weekdays"),
        ("every 3 months", "every 3 months on the 1st at 00:00, with a start"),
    ],
)
def test_a_hint_says_where_the_words_belong(bare_cli, text, advice):
    assert advice in hint_for(bare_cli, text)
