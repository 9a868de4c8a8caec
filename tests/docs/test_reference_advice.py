"""Advice in the prose of the reference, typed as a reader would."""

import json
import re
from contextlib import closing

import pytest

from support.pages import ROOT, Shell

pytestmark = pytest.mark.system


@pytest.fixture
def shell(tmp_path):
    home = tmp_path / "reader"
    home.mkdir()
    with closing(Shell(home)) as shell:
        output_of(shell, "everbell init .")
        yield shell


def output_of(shell, command):
    lines, exit_code = shell.run(command)
    assert exit_code == 0, lines
    return "\n".join(lines)


def test_a_shell_loads_an_env_file(shell):
    page = (ROOT / "docs" / "reference" / "commands.md").read_text()
    advice = re.search(r"`(sh -c 'set -a.*?)`", page)[1].replace("/srv/shop", str(shell.directory))
    (shell.directory / ".env").write_text("# the shop\nGREETING='costs 5 $'\n")
    (shell.directory / "report").write_text("#!/bin/sh\nprintenv GREETING\n")
    (shell.directory / "report").chmod(0o755)
    output_of(shell, f"everbell job create report -- {advice}")
    output_of(shell, "everbell start 2> node.log &")

    assert "costs 5 $" in output_of(shell, "everbell job run report --wait")


def test_an_edited_export_moves_a_job_to_another_project(shell):
    output_of(shell, "everbell project create shop")
    output_of(shell, "everbell job create report --every 1h -- true")

    output_of(shell, "everbell export > job.toml")
    output_of(shell, "sed -i 's/^project = .*/project = \"shop\"/' job.toml")
    output_of(shell, "everbell job disable report")
    output_of(shell, "everbell apply -f job.toml --yes")

    jobs = json.loads(output_of(shell, "everbell job list --json"))["data"]
    assert {job["project"]: job["enabled"] for job in jobs} == {"default": False, "shop": True}
