"""`doctor` says how to cover the jobs that no alert reports."""

import re
import shlex

import pytest

ADDRESS = "https://a.example/"


@pytest.mark.parametrize("project_of_ops", ["default", "shop"])
def test_the_hint_closes_the_gap(cli, project_of_ops):
    cli("project", "create", "shop")
    cli("job", "create", "first", "--project", project_of_ops, "--", "true")
    cli("job", "create", "backup", "--project", "shop", "--", "true")
    only_first = ("--project", project_of_ops, "--job", "first")
    assert cli("alert", "create", "ops", "--to", ADDRESS, *only_first) == 0
    cli("doctor")
    [hint] = re.findall(r"`everbell (alert create [^`]*)`", cli.out)

    assert cli(*shlex.split(hint.replace("ADDRESS", ADDRESS))) == 0

    cli("doctor")
    assert "no alert reports" not in cli.out
