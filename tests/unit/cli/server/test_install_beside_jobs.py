"""`service install` names the jobs of the current directory, which a new service won't run."""

import pytest

from everbell.bootstrap import system_programs
from everbell.cli.server import service_host, service_install_plan, service_unit

pytestmark = pytest.mark.requires("root")
PLAN = ("service", "install", "--dry-run")
JOB = ("job", "create", "invoice", "--every", "1h", "--", "true")


@pytest.fixture(autouse=True)
def machine_without_service(tmp_path, monkeypatch):
    node = service_unit.NODE._replace(
        user="daemon", home=tmp_path / "home", unit=tmp_path / "e.service"
    )
    monkeypatch.setattr(service_unit, "NODE", node)
    monkeypatch.setattr(service_host, "SYSTEMD", tmp_path)
    monkeypatch.setattr(service_host, "LINK", tmp_path / "link")
    monkeypatch.setattr(system_programs, "run_program", lambda *_, **__: "")
    monkeypatch.setattr(service_install_plan, "_is_active", lambda *_: False)


def test_it_names_the_file_with_jobs_and_the_guide(cli, tmp_path, pytestconfig):
    guide = "docs/how-to/deploy.md"
    assert cli(*JOB) == 0

    assert cli(*PLAN) == 0

    assert f"{tmp_path / 'everbell.db'} weren't moved" in cli.err
    assert guide in cli.err
    assert (pytestconfig.rootpath / guide).exists()


def test_it_names_a_server_without_its_password(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "postgresql://me:swordfish@127.0.0.1:1/jobs")

    assert cli(*PLAN) == 0

    assert "127.0.0.1:1/jobs weren't moved" in cli.err
    assert "swordfish" not in cli.err


@pytest.mark.parametrize("config", ["", "not TOML"])
def test_a_directory_without_jobs_gets_no_warning(cli, tmp_path, config):
    (tmp_path / "everbell.toml").write_text(config)

    assert cli(*PLAN) == 0

    assert "starts empty" not in cli.err
