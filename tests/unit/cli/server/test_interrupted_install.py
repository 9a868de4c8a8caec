"""`service install` finishes what an interrupted install has left."""

import pwd
import shutil

import pytest

from everbell.bootstrap import system_programs
from everbell.cli.server import service_host, service_install_plan, service_unit
from everbell.config.agent_file import FILE_NAME, AgentFile, read_agent_file, write_agent_file
from everbell.domain.agents.agents import Token
from support.machines.fake_machine import Killed

pytestmark = pytest.mark.requires("root")
INSTALL = ("service", "install", "--yes")
SERVER = "https://cron.example.com"


@pytest.fixture
def verbs(bare_cli, tmp_path, monkeypatch):
    """What systemctl was asked to do, on a machine below a temporary directory."""
    asked = []
    node = service_unit.NODE._replace(
        user="daemon",
        home=tmp_path / "home",
        unit=tmp_path / "e.service",
        tmp_unit=tmp_path / "everbell-tmp.service",
    )
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    monkeypatch.setattr(service_unit, "NODE", node)
    monkeypatch.setattr(service_host, "SYSTEMD", tmp_path / "run/systemd/system")
    monkeypatch.setattr(service_host, "LINK", tmp_path / "link")
    monkeypatch.setattr(system_programs, "run_program", lambda *_, **__: "")
    monkeypatch.setattr(service_install_plan, "_init_steps", lambda *_: [])
    monkeypatch.setattr(service_install_plan, "_is_active", lambda _: "start" in asked)
    monkeypatch.setattr(service_install_plan, "_systemctl", lambda _, verb: asked.append(verb))
    return asked


def interrupt(*_):
    raise Killed


def test_the_restart_for_a_new_unit_is_not_forgotten(bare_cli, verbs, monkeypatch):
    assert bare_cli(*INSTALL) == 0, bare_cli.err
    with monkeypatch.context() as patch:
        patch.setattr(service_install_plan, "_systemctl", interrupt)
        with pytest.raises(Killed):
            bare_cli(*INSTALL, "--no-sandbox")
    for _ in range(2):
        assert bare_cli(*INSTALL, "--no-sandbox") == 0
        assert verbs.count("restart") == 1


@pytest.mark.usefixtures("verbs")
def test_the_directory_gets_its_owner(bare_cli, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "chown", interrupt)
        with pytest.raises(Killed):
            bare_cli(*INSTALL)
    assert bare_cli(*INSTALL) == 0
    assert service_unit.NODE.home.stat().st_uid == pwd.getpwnam("daemon").pw_uid


@pytest.fixture
def agent(verbs, tmp_path, monkeypatch):
    """The service of an agent that has joined and is running, but has no unit."""
    service = service_unit.AGENT._replace(
        user="daemon",
        home=tmp_path,
        unit=tmp_path / "agent.service",
        environment_file=tmp_path / "agent.env",
    )
    monkeypatch.setattr(service_unit, "AGENT", service)
    write_agent_file(service.home / FILE_NAME, AgentFile(url=SERVER, key="key", secret="secret"))
    verbs.append("start")


@pytest.mark.usefixtures("agent")
def test_a_running_agent_gets_its_new_unit(bare_cli, verbs):
    for _ in range(2):
        assert bare_cli(*INSTALL, "--agent") == 0, bare_cli.err
        assert verbs.count("restart") == 1


@pytest.mark.usefixtures("agent")
def test_an_agent_keeps_its_directories_of_authorities(bare_cli, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EVERBELL_JOIN", Token(SERVER, "key", "used").text)
    monkeypatch.setenv("SSL_CERT_DIR", "/etc/ssl/certs:own")

    assert bare_cli(*INSTALL, "--agent") == 0, bare_cli.err

    kept = service_unit.AGENT.environment_file.read_text()
    assert f"SSL_CERT_DIR=/etc/ssl/certs:{tmp_path}/own\n" in kept


@pytest.mark.usefixtures("agent")
def test_an_agent_that_has_joined_still_gets_its_proxy(bare_cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_JOIN", Token(SERVER, "key", "used").text)
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.example.com")
    assert bare_cli(*INSTALL, "--agent") == 0, bare_cli.err
    assert (
        "HTTPS_PROXY=http://proxy.example.com\n" in service_unit.AGENT.environment_file.read_text()
    )


@pytest.mark.usefixtures("agent")
def test_an_agent_that_has_joined_gets_another_address(bare_cli, monkeypatch):
    commands = []
    monkeypatch.setattr(
        service_install_plan, "run_as_service", lambda *words, **_: commands.append(words[2:])
    )
    assert bare_cli(*INSTALL, "--agent", "--server", "https://new.example.com") == 0, bare_cli.err
    monkeypatch.chdir(service_unit.AGENT.home)
    for words in commands:
        assert bare_cli(*words) == 0, bare_cli.err
    assert read_agent_file(service_unit.AGENT.home / FILE_NAME).url == "https://new.example.com"
