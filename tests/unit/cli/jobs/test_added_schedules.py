"""Jobs with ranges of the day, several parts, counted days or `30L`."""

import pytest

from everbell.cli.jobs import default_zone
from everbell.compat.crontab.export import refusal
from everbell.domain.cluster.formats import VERSIONS
from support.callers.interfaces import Interfaces
from support.schedules.schedule_texts import ADDED

OPTIONS = ("--start-at", "2020-01-01", "--", "true")

pytestmark = pytest.mark.parametrize("text", ADDED)


@pytest.mark.parametrize("option", ["--schedule", "--override"])
def test_only_added_syntax_is_refused_while_a_node_of_1_7_lives(cli, text, option):
    with Interfaces(cli, ("shop",)) as interfaces:
        assert cli("job", "create", "j", "--schedule", "@daily", *OPTIONS) == 0
        interfaces.start_node(format=VERSIONS.index("1.7."))

        assert cli("job", "edit", "j", option, "every 10 minutes from 06:00 to 20:59") == 0
        assert cli("job", "edit", "j", option, text) != 0

        assert "older version" in cli.err


def test_a_new_job_gets_the_note_about_the_default_zone(cli, text, monkeypatch):
    monkeypatch.setattr(default_zone, "local_zone", lambda: "Asia/Tokyo")

    assert cli("job", "create", "j", "--schedule", text, *OPTIONS) == 0

    assert "--tz Asia/Tokyo" in cli.err


def test_an_exported_crontab_omits_the_job(text):
    job = {"schedule": text, "action": {"kind": "command", "argv": ["true"]}}

    assert "cron doesn't support" in refusal(job)
