"""Start URLs on the command line."""

from pathlib import Path


def test_a_start_url_is_created_replaced_and_removed(ready):
    assert ready("job", "create", "deploy", "--start-url", "--", "true") == 0
    [first] = [word for word in ready.err.split() if "/start/1-" in word]
    assert ready("job", "get", "deploy") == 0
    assert first in ready.out
    assert ready("export") == 0
    assert "start_by_url" in ready.out
    assert first[-32:] not in ready.out
    assert ready("job", "edit", "deploy", "--new-start-url") == 0
    assert "/start/1-" in ready.err
    assert first not in ready.err
    assert ready("job", "edit", "deploy", "--no-start-url") == 0
    assert ready("job", "get", "deploy") == 0
    assert "/start/" not in ready.out
    assert ready("job", "edit", "deploy", "--new-start-url") == 2
    assert "add --start-url" in ready.err


def test_a_file_that_names_the_address_instead_of_the_switch_gets_a_hint(ready):
    action = 'action = {kind = "command", argv = ["true"]}'
    Path("jobs.toml").write_text(f'[[jobs]]\nname = "a"\nstart_url = true\n{action}')
    assert ready("apply", "-f", "jobs.toml") == 2
    assert "start_by_url" in ready.err
