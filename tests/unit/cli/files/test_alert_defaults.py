"""An alert gets the same default events from a file as from the command line."""

import json
from pathlib import Path

ADDRESS = "https://hooks.example.com/team"
EVENTS_OF_1_13 = ["failure", "recovered", "parked", "missed", "late", "long"]


def apply_alert(cli, **fields):
    alert = {"name": "filed", "action": {"kind": "notify", "to": [ADDRESS], **fields}}
    Path("jobs.json").write_text(json.dumps([alert]))
    cli("apply", "-f", "jobs.json")


def events_of(cli, name):
    cli("job", "get", name, "--json")
    return json.loads(cli.out)["data"]["action"]["on"]


def test_a_file_gives_an_alert_the_events_of_the_command(cli):
    cli("alert", "create", "typed", "--to", ADDRESS)

    apply_alert(cli)

    assert events_of(cli, "filed") == events_of(cli, "typed")
    assert "short" in events_of(cli, "filed")


def test_an_exported_alert_keeps_the_events_of_an_earlier_release(cli):
    apply_alert(cli, on=EVENTS_OF_1_13)
    cli("export", "--format", "json")
    Path("exported.json").write_text(cli.out)

    cli("apply", "-f", "exported.json")

    assert events_of(cli, "filed") == EVENTS_OF_1_13


def test_an_edit_keeps_the_events_of_an_earlier_release(cli):
    apply_alert(cli, on=EVENTS_OF_1_13)

    cli("job", "edit", "filed", "--description", "For the team")

    assert events_of(cli, "filed") == EVENTS_OF_1_13
