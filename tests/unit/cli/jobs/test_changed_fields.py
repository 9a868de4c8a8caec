"""``job create``, ``get`` and ``edit`` say what they have understood."""

import json
import sys

import pytest

WORDS = "every day at 03:00"


def test_create_and_get_show_the_schedule_in_words(cli):
    assert cli("job", "create", "j", "--cron", "0 3 * * *", "--", "true") == 0
    assert f"schedule: {WORDS}" in cli.out
    assert cli("job", "get", "j") == 0
    assert WORDS in cli.out
    for form in ("json", "csv"):
        assert cli("job", "get", "j", "-o", form) == 0
        assert "words" not in cli.out.lower()


def test_edit_shows_the_changed_fields_without_secrets(cli, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert cli("job", "create", "j", "--tag", "a", "--env", "KEY=first", "--", "true") == 0
    edit = ("job", "edit", "j", "--tag", "b", "--env", "KEY=second")
    assert cli(*edit) == 0
    assert cli.out.splitlines()[1:] == [
        '    action.env.KEY: "********" -> "********"',
        '    tags: ["a"] -> ["b"]',
    ]
    assert cli(*edit) == 0
    assert "->" not in cli.out


@pytest.mark.parametrize(
    "words", ["--http https://a.example/?key={}", '--data "{}"', "--check {}", "-- echo {}"]
)
def test_a_log_gets_no_values_of_the_action_check_or_data(cli, words):
    assert cli("job", "create", "j", "--", "true") == 0

    for number in (1, 2):
        options = words.format(f"hunter{number}").split()
        assert cli("job", "edit", "j", "--tag", f"t{number}", *options) == 0

        assert "hunter" not in cli.out
        assert ": changed" in cli.out
        assert f'-> ["t{number}"]' in cli.out


def test_output_for_programs_has_nothing_else(cli):
    assert cli("job", "create", "j", "--every", "1h", "-q", "--", "true") == 0
    assert len(cli.out.splitlines()) == 1
    assert cli("job", "edit", "j", "--tag", "a", "-q") == 0
    assert len(cli.out.splitlines()) == 1
    assert cli("job", "edit", "j", "--tag", "b", "--json") == 0
    assert json.loads(cli.out).keys() == {"success", "data"}
