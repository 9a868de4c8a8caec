"""A job's limit on memory: how it is written, which jobs can have it, and how it is removed."""

import json
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.domain.jobs.memory import memory_size, parse_memory_limit

COMMAND = {"kind": "command", "argv": ["true"]}
HTTP = {"kind": "http", "url": "https://example.com/"}
FUNCTION = {"kind": "python", "function": "json:dumps"}


def check_file(cli, **fields):
    job = {"name": "dump", "action": COMMAND, "max_memory": "512M", **fields}
    Path("jobs.json").write_text(json.dumps({"jobs": [job]}))
    return cli("apply", "-f", "jobs.json", "--check")


@pytest.mark.parametrize(
    ("text", "mib"),
    [("512M", 512), ("512m", 512), ("512MB", 512), ("512Mi", 512), ("1.5 GiB", 1536), ("1024K", 1)],
)
def test_every_unit_is_a_power_of_1024(text, mib):
    assert parse_memory_limit(text) == mib * 2**20


@pytest.mark.parametrize(("mib", "text"), [(512, "512 MiB"), (1536, "1.5 GiB"), (0.5, "512 KiB")])
def test_a_size_is_shown_in_the_units_of_a_limit(mib, text):
    assert memory_size(int(mib * 2**20)) == text


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (512, "has no unit"),
        ("512", "has no unit"),
        ("", "is not a size"),
        ("50%", "is not a size"),
        ("-1G", "is not a size"),
        ("0M", "is too small"),
        ("101T", "is too large"),
    ],
)
def test_an_invalid_size_is_refused(cli, value, problem):
    assert check_file(cli, max_memory=value) == EXIT_USAGE
    assert problem in cli.err


@pytest.mark.parametrize(
    "fields",
    [
        {"action": HTTP},
        {"action": HTTP, "check": COMMAND},
        {"action": {"kind": "container", "container": "db", "argv": ["true"]}},
        {"action": {"kind": "external"}},
        {"action": FUNCTION},
        {"action": FUNCTION | {"mode": "thread"}},
    ],
)
def test_a_limit_that_nothing_would_enforce_is_refused(cli, fields):
    assert check_file(cli, **fields) == EXIT_USAGE
    assert "max_memory" in cli.err


def test_a_function_in_its_own_process_can_have_a_limit(cli):
    assert check_file(cli, action=FUNCTION | {"mode": "subprocess"}) == EXIT_OK, cli.err


def test_a_limit_is_removed(cli):
    assert cli("job", "create", "dump", "--max-memory", "512M", "--", "true") == EXIT_OK

    assert cli("job", "edit", "dump", "--no-max-memory", "--json") == EXIT_OK

    assert "max_memory" not in json.loads(cli.out)["data"]


def test_an_exported_crontab_names_the_lost_limit(cli):
    options = ("--schedule", "0 3 * * *", "--max-memory", "512M")
    assert cli("job", "create", "dump", *options, "--", "date") == EXIT_OK

    assert cli("export", "--crontab") == EXIT_OK

    assert cli.out.endswith("# without: a memory limit\n0 3 * * * date\n")
