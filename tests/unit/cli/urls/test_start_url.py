"""Start URLs on the command line."""

from pathlib import Path


def test_a_start_url_is_created_replaced_and_removed(cli):
    assert cli("job", "create", "deploy", "--start-url", "--", "true") == 0
    [first] = [word for word in cli.err.split() if "/start/1-" in word]
    assert cli("job", "get", "deploy") == 0
    assert first in cli.out
    assert cli("export") == 0
    assert "start_by_url" in cli.out
    assert first[-32:] not in cli.out
    assert cli("job", "edit", "deploy", "--new-start-url") == 0
    assert "/start/1-" in cli.err
    assert first not in cli.err
    assert cli("job", "edit", "deploy", "--no-start-url") == 0
    assert cli("job", "get", "deploy") == 0
    assert "/start/" not in cli.out
    assert cli("job", "edit", "deploy", "--new-start-url") == 2
    assert "add --start-url" in cli.err


def test_a_file_that_names_the_address_instead_of_the_switch_gets_a_hint(cli):
    action = 'action = {kind = "command", argv = ["true"]}'
    Path("jobs.toml").write_text(f'[[jobs]]\nname = "a"\nstart_url = true\n{action}')
    assert cli("apply", "-f", "jobs.toml") == 2
    assert "start_by_url" in cli.err
