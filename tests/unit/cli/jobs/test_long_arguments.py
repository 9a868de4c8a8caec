"""A word of a command can be longer than the name of a file."""

import json

import pytest


@pytest.mark.parametrize("argv", [["sh", "-c", "echo " + "x" * 300], ["echo", "a/" * 3000]])
def test_a_job_with_a_long_argument_is_stored(cli, argv):
    assert cli("job", "create", "long", "--", *argv) == 0
    assert cli("job", "get", "long", "--json") == 0
    assert json.loads(cli.out)["data"]["action"]["argv"] == argv


def test_a_long_line_in_place_of_a_program_is_refused_like_a_short_one(cli):
    exit_code = cli("job", "create", "short", "--", "echo x")
    assert cli("job", "create", "long", "--", "echo " + "x" * 300) == exit_code
    assert "too long" not in cli.err
