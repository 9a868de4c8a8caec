"""A job that restarts a container skips missed runs, unless it chooses otherwise."""

import json
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_OK
from everbell.domain.jobs.policies import Misfire
from support.callers.interfaces import Interfaces

pytestmark = pytest.mark.slow
RESTART = ("--container", "web", "--restart")
ACTION = {"kind": "container", "container": "web", "restart": True}
FORM = {"name": "j", "when": "none", "kind": "container", "container": "web", "restart": "yes"}


@pytest.fixture
def interfaces(cli):
    with Interfaces(cli, ("shop",)) as it:
        yield it


@pytest.fixture
def run(cli, interfaces):
    def run_command(command, *words):
        assert cli(*command.split(), "--project", "shop", *words) == EXIT_OK, cli.err

    return run_command


def misfire(interfaces):
    return interfaces.jobs("shop")["j"].definition.misfire


def write_file_without_policy():
    Path("jobs.json").write_text(json.dumps({"jobs": [{"name": "j", "action": ACTION}]}))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", Misfire(policy="skip")),
        ("--misfire latest", Misfire(policy="latest")),
        ("--misfire-window 1h", Misfire(policy="latest", window_s=3600)),
        ("--misfire-window 7d", Misfire(policy="latest")),
    ],
)
def test_the_command_line_creates_a_restart(interfaces, run, options, expected):
    run("job create j", *RESTART, *options.split())

    assert misfire(interfaces) == expected


@pytest.mark.parametrize(
    ("fields", "policy"),
    [
        ({}, "skip"),
        ({"misfire": {}}, "skip"),
        ({"action": ACTION | {"restart": False}}, "latest"),
    ],
)
def test_the_api_creates_a_container_job(interfaces, fields, policy):
    interfaces.api("POST", "/jobs", {"name": "j", "project": "shop", "action": ACTION} | fields)

    assert misfire(interfaces).policy == policy


@pytest.mark.parametrize(
    ("typed", "policy"),
    [
        ({}, "skip"),
        ({"misfire": "latest"}, "latest"),
        ({"window": "1h"}, "latest"),
        ({"restart": ""}, "latest"),
    ],
)
def test_the_form_creates_a_container_job(interfaces, typed, policy):
    interfaces.open("jobs/new")

    interfaces.press("Create job", project="shop", **FORM | typed)

    assert misfire(interfaces).policy == policy


def test_a_duplicate_inherits_the_policy(interfaces, run):
    run("job create original", *RESTART, "--misfire", "latest")
    interfaces.open(f"jobs/new?from={interfaces.jobs('shop')['original'].id}")

    interfaces.press("Create job", name="j")

    assert misfire(interfaces).policy == "latest"


def test_an_unrelated_edit_keeps_the_policy(interfaces, run):
    run("job create j", *RESTART, "--misfire", "latest")

    run("job edit j", "--tag", "night")

    assert misfire(interfaces).policy == "latest"


def test_an_edit_into_a_restart_keeps_the_policy(interfaces, run):
    run("job create j", "--container", "web")

    run("job edit j", "--restart")

    assert misfire(interfaces).policy == "latest"


def test_an_edit_that_gives_only_a_window_says_that_it_has_no_effect(cli, run):
    run("job create j", *RESTART)

    run("job edit j", "--misfire-window", "1h")

    assert "--misfire latest" in cli.err


@pytest.mark.parametrize("patch", [None, {"policy": None}])
def test_a_patch_that_removes_the_policy_gives_the_default(interfaces, run, patch):
    run("job create j", *RESTART, "--misfire", "all")
    job = interfaces.jobs("shop")["j"]

    interfaces.api("PATCH", f"/jobs/{job.id}", {"misfire": patch})

    assert misfire(interfaces).policy == "skip"


def test_an_undeleted_job_keeps_the_policy(interfaces, run):
    run("job create j", *RESTART, "--misfire", "latest")
    run("job delete j", "--yes")

    run("job undelete j")

    assert misfire(interfaces).policy == "latest"


def test_a_restored_version_has_its_policy(interfaces, run):
    run("job create j", *RESTART, "--misfire", "latest")
    run("job edit j", "--misfire", "all")

    run("job restore j 1")

    assert misfire(interfaces).policy == "latest"


@pytest.mark.parametrize("options", ["--misfire latest", "--misfire skip --misfire-window 1h"])
def test_an_export_keeps_the_policy(cli, interfaces, run, options):
    run("job create j", *RESTART, *options.split())
    before = misfire(interfaces)
    run("export", "--json")
    Path("jobs.json").write_text(cli.out)
    run("job delete j", "--yes")

    run("apply -f jobs.json")

    assert misfire(interfaces) == before


def test_a_plan_shows_that_a_file_without_a_policy_gets_the_default(cli, run):
    job = {"name": "j", "action": ACTION, "misfire": {"policy": "latest"}}
    Path("jobs.json").write_text(json.dumps({"jobs": [job]}))
    run("apply -f jobs.json")
    write_file_without_policy()

    cli("apply", "-f", "jobs.json", "--project", "shop", "--plan")

    [line] = [line for line in cli.out.splitlines() if "misfire" in line]
    assert "skip" in line
