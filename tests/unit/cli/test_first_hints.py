"""The hints for a newcomer's first mistakes work as they are printed."""

import json
import re
import shlex
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def apply(cli, line):
    Path("jobs.yaml").write_text(f"jobs:\n- name: clean\n  {line}\n")
    return cli("apply", "-f", "jobs.yaml")


def test_a_job_file_with_a_command_works_after_one_hint(cli):
    assert apply(cli, "command: echo clean") != 0

    advised = re.search(r'"action": \{"kind": "command".*\}', cli.err)[0]

    assert apply(cli, advised) == 0, cli.err


@pytest.mark.parametrize("field", ["zzz", "url"])
def test_only_the_fields_of_the_given_kind_are_listed(cli, field):
    assert apply(cli, f"action: {{kind: command, argv: [ls], {field}: 1}}") != 0

    listed = re.search(r"known: ([\w, ]+)", cli.err)[1].split(", ")
    assert listed.count("cwd") == 1
    assert "url" not in listed


def test_the_printed_command_releases_the_hold(cli):
    assert cli("job", "create", "clean", "--", "true") == 0
    assert cli("hold", "job", "clean") == 0

    advised = re.search("release it with: everbell (.*)", cli.err)[1]

    assert cli(*advised.split()) == 0
    assert "released; missed runs: auto" in cli.err


def test_a_program_in_this_directory_is_found_after_the_hint(cli, tmp_path):
    Path("task.sh").touch(0o755)
    Path("task.sh").write_text("#!/bin/sh\n")
    assert cli("job", "create", "clean", "--", "task.sh", "a b") == 0

    assert cli(*shlex.split(re.search("`everbell (job edit .*)`", cli.err)[1])) == 0, cli.err

    assert cli("job", "get", "clean", "--json") == 0
    assert json.loads(cli.out)["data"]["action"]["argv"] == [str(tmp_path / "task.sh"), "a b"]


@pytest.mark.parametrize(
    ("line", "row"),
    [
        ("delivery: at_most_once", "DELIVERY +at_most_once"),
        ("on_failure: {park_after: 3}", "PARK AFTER +3"),
        ("leftovers: stop", "LEFTOVERS +stop"),
    ],
)
def test_a_job_shows_the_rules_that_are_set(cli, line, row):
    assert apply(cli, f"action: {{kind: command, argv: [ls]}}\n  {line}") == 0, cli.err

    assert cli("job", "get", "clean") == 0

    assert re.search(row, cli.out)
    assert len(re.findall("DELIVERY|PARK AFTER|LEFTOVERS", cli.out)) == 1


@pytest.mark.parametrize(
    ("marker", "installer"), [("pipx_metadata.json", "pipx"), ("uv-receipt.toml", "uv")]
)
def test_a_tool_says_why_it_lacks_a_dependency(cli, monkeypatch, tmp_path, marker, installer):
    Path(marker).touch()
    Path("needy_shop.py").write_text("import not_installed\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("sys.prefix", str(tmp_path))

    assert cli("start", "--app", "needy_shop") == 2

    assert f"the command from {installer} can't import your dependencies" in cli.err
