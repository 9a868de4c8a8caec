"""The error shape in odd cases, and that nothing waits for what will never come."""

import pytest

from everbell.cli.messages import for_terminal, show_error
from everbell.client.errors import api_error
from everbell.domain.errors import ScheduleError


def printed(capsys, error):
    show_error(error)
    return capsys.readouterr().err.splitlines()


def test_a_long_text_is_cut_around_the_caret(capsys):
    text = "a" * 1500 + "!" + "b" * 1500
    error = ScheduleError("no", text=text, position=1500)
    _, shown, caret = printed(capsys, error)
    assert len(shown) < 120
    assert shown[caret.index("^")] == "!"
    assert shown.strip().startswith("...")
    assert shown.endswith("...")


def test_a_short_text_stays_whole_and_on_one_line(capsys):
    _, shown, caret = printed(capsys, ScheduleError("no", text="*\t* \x1b[31m\nx", position=2))
    assert shown == "  * *  [31m x"
    assert caret == "    ^"


def test_the_hint_of_a_missing_thing_names_the_command(capsys):
    problem = b'{"code": "x", "detail": "no hold 9", "hint": "list them with GET /holds"}'
    assert printed(capsys, api_error(404, problem)) == [
        "error: no hold 9",
        "hint: `everbell hold list` shows them",
    ]


@pytest.mark.parametrize("number", ["NaN", "Infinity"])
def test_numbers_that_json_does_not_have_are_refused(bare_cli, number):
    assert bare_cli("init") == 0
    assert bare_cli("job", "create", "x", "--data", number, "--", "true") == 2
    assert f"--data contains {number}" in bare_cli.err


def test_notes_on_cluster_keys_come_with_start_and_config_only(bare_cli, tmp_path):
    (tmp_path / "config.yml").write_text("Bootstrap: true\nRaftAddress: 127.0.0.1:7071\n")
    assert bare_cli("config", "check") == 0
    assert bare_cli.err.count("has no effect") == 1
    assert bare_cli("credential", "init", "--generate") == 0
    assert "has no effect" not in bare_cli.err
    assert bare_cli("create", "credential") == 0
    assert bare_cli("job", "list") == 0
    assert "has no effect" not in bare_cli.err


def test_a_bad_zone_is_pointed_at_not_the_schedule(bare_cli):
    assert bare_cli("schedule", "check", "0 2 * * *", "--tz", "Berlin") == 2
    assert bare_cli.err.splitlines()[1] == "  Berlin"
    assert "did you mean Europe/Berlin?" in bare_cli.err


@pytest.mark.parametrize(
    ("raw", "shown"),
    [
        ("\x1b[1;31mred\x1b[0m\tok\r\n", "\x1b[1;31mred\x1b[0m\tok\r\n"),
        ("\x1b[2J\x1b]0;title\x07", "\\x1b[2J\\x1b]0;title\\x07"),
        ("a\x00b\x9b31m\x7f", "a\\x00b\\x9b31m\\x7f"),
        ("cut \x1b", "cut \\x1b"),
        ("grüße 🔔\n", "grüße 🔔\n"),
    ],
)
def test_output_can_colour_a_terminal_but_not_steer_it(raw, shown):
    assert for_terminal(raw) == shown


def test_what_people_wrote_does_not_steer_a_terminal(bare_cli):
    title, reversed_ = "\x1b]0;owned\x07", "\u202ecod.exe"
    assert bare_cli("init") == 0
    assert (
        bare_cli("job", "create", "j", "--description", reversed_, "--every", "1h", "--", "true")
        == 0
    )
    assert bare_cli("hold", "job", "j", "--reason", title) == 0
    for words in (
        ("hold", "list"), ("hold", "list", "--json"), ("status",), ("why", "j"), ("doctor",),
        ("job", "get", "j"), ("job", "get", "j", "--json"),
    ):  # fmt: skip
        bare_cli(*words)
        shown = bare_cli.out + bare_cli.err
        assert "\x1b]" not in shown, words
        assert "\u202e" not in shown, words
    assert "\\u202ecod.exe" in bare_cli.out


@pytest.mark.parametrize("words", [("init",), ("config", "init")])
def test_a_directory_that_cannot_be_created_is_reported_with_a_next_step(bare_cli, tmp_path, words):
    (tmp_path / "file").write_text("")
    assert bare_cli(*words, "file/inside") == 2
    assert "can't create the directory file/inside: " in bare_cli.err
    assert "hint: " in bare_cli.err
