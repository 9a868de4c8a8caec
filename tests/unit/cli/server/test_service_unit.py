"""The units that `service install` writes, and those that it recognizes."""

from pathlib import Path

import pytest

from everbell.cli.server.service_unit import AGENT, NODE, SHIPPED_PROGRAM, plan_unit, unit_text


def test_the_shipped_unit_equals_the_template(pytestconfig):
    shipped = (pytestconfig.rootpath / "deploy/everbell.service").read_text()
    node = NODE._replace(home=Path("/var/lib/everbell"))  # tests have another HOME

    assert unit_text(node, SHIPPED_PROGRAM, has_sandbox=True) == shipped


@pytest.mark.parametrize("service", [NODE, AGENT], ids=["node", "agent"])
@pytest.mark.parametrize("has_sandbox", [True, False])
def test_an_installed_unit_is_not_taken_for_an_edited_one(tmp_path, service, has_sandbox):
    service = service._replace(unit=tmp_path / service.unit.name)
    program = Path("/my programs/everbell")
    service.unit.write_text(unit_text(service, program, has_sandbox=has_sandbox))

    plan = plan_unit(service, program, sandbox=None)

    assert not plan.is_edited
    assert not plan.is_new
    assert plan.has_sandbox == has_sandbox
