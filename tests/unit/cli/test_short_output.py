"""Commands say only what applies, and say it once."""

import sys

import pytest
from msgspec.structs import replace

from everbell.bootstrap.node_start import needs_isolation
from everbell.cli.health.doctor_checks import processes
from everbell.config.schema import Settings
from everbell.domain.machines.machines import USER_LABEL
from support.callers.interfaces import Interfaces
from support.contracts import making

pytestmark = pytest.mark.slow


@pytest.fixture
def cli(cli):
    assert cli("job", "create", "sync", "--overlap", "allow", "--", "true") == 0
    return cli


def test_status_has_one_line_for_a_job_and_cause(cli):
    for _ in range(3):
        assert cli("job", "run", "sync") == 0

    assert cli("status") == 0

    [line] = [line for line in cli.out.splitlines() if "sync" in line]
    assert line.endswith("and 2 more  sync  no node is up")


def test_only_the_json_of_why_has_policies_that_are_not_the_cause(cli):
    assert cli("why", "sync") == 0
    assert "overlap" not in cli.out

    assert cli("why", "sync", "--json") == 0
    assert "runs may overlap" in cli.out


def test_edit_shows_durations_and_rules_in_words(cli):
    assert cli("job", "edit", "sync", "--retries", "3", "--timeout", "10m") == 0

    assert "timeout: none -> 10m\n" in cli.out
    assert "retry: none -> up to 3 times" in cli.out


@pytest.mark.parametrize(("form", "marks"), [("table", 1), ("csv", 0), ("json", 0)])
def test_only_the_table_marks_alerts(cli, monkeypatch, form, marks):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert cli("alert", "add", "ops", "--to", "https://127.0.0.1/hook") == 0, cli.err

    assert cli("job", "list", "-o", form) == 0

    assert cli.out.count("(alert)") == marks


def test_doctor_names_all_nodes_of_a_warning():
    users = {"a": "app", "b": "root", "c": "app"}
    nodes = [
        replace(making.node(name), name=name, labels=(f"{USER_LABEL}={user}",))
        for name, user in users.items()
    ]

    shared, single = processes(Settings(), nodes, joins_nodes=True)

    assert shared.found.endswith("on nodes a, c")
    assert single.found.endswith("on node b")


@pytest.mark.parametrize(
    ("user", "command", "warns"),
    [
        ("app", "status", False),
        ("root", "status", True),
        ("app", "project create shop", True),
        ("app", "credential create --scope write", False),
        ("app", "credential create --scope write --scope exec", True),
        ("app", "person invite ann --role developer", True),
        ("app", "person invite ann --role admin", False),
    ],
)
def test_a_node_warns_about_its_user_only_if_that_matters(cli, user, command, warns):
    assert cli(*command.split()) == 0, cli.err

    with Interfaces(cli, []) as interfaces:
        assert (
            interfaces.run(needs_isolation(Settings(), interfaces.services.store, user, 0)) == warns
        )
