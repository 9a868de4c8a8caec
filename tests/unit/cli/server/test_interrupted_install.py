"""`service install` finishes what an interrupted install has left."""

import os
import pwd
import shutil

import pytest

from everbell.cli.server import service
from support.fake_machine import Killed

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root installs a service")
INSTALL = ("service", "install", "--yes")


@pytest.fixture
def verbs(cli, tmp_path, monkeypatch):
    """What systemctl was asked to do, on a machine below a temporary directory."""
    asked = []
    kind = service.NODE._replace(user="daemon", home=tmp_path / "home", unit=tmp_path / "e.service")
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    replacements = {
        "NODE": kind,
        "HOME": kind.home,
        "SYSTEMD": tmp_path / "run/systemd/system",
        "LINK": tmp_path / "link",
        "TMP_UNIT": tmp_path / service.TMP_UNIT.name,
        "run_program": lambda *_, **__: "",
        "_init_steps": lambda _: [],
        "_succeeds": lambda *_: "start" in asked,
        "_systemctl": lambda _, verb: asked.append(verb),
    }
    for name, value in replacements.items():
        monkeypatch.setattr(service, name, value)
    return asked


def interrupt(*_):
    raise Killed


def test_the_restart_for_a_new_unit_is_not_forgotten(cli, verbs, monkeypatch):
    assert cli(*INSTALL) == 0, cli.err
    with monkeypatch.context() as patch:
        patch.setattr(service, "_systemctl", interrupt)
        with pytest.raises(Killed):
            cli(*INSTALL, "--no-sandbox")
    for _ in range(2):
        assert cli(*INSTALL, "--no-sandbox") == 0
        assert verbs.count("restart") == 1


@pytest.mark.usefixtures("verbs")
def test_the_directory_gets_its_owner(cli, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "chown", interrupt)
        with pytest.raises(Killed):
            cli(*INSTALL)
    assert cli(*INSTALL) == 0
    assert service.NODE.home.stat().st_uid == pwd.getpwnam("daemon").pw_uid
