"""The files that `service install` writes for systemd, and `service uninstall` removes."""

import pytest

from everbell.bootstrap import system_programs
from everbell.cli.server import service_host, service_install_plan, service_unit
from support.processes.flushes import Flushes

pytestmark = pytest.mark.requires("root")
INSTALL = ("service", "install", "--yes")
UNINSTALL = ("service", "uninstall", "--yes")


@pytest.fixture
def units(bare_cli, cron_root, tmp_path, monkeypatch):
    """The directory of the units, on a machine whose systemctl only creates the boot link."""
    root = tmp_path / "machine"
    folder = root / "units"
    folder.mkdir(parents=True)
    node = service_unit.NODE._replace(
        user="daemon",
        home=root / "var/home",
        unit=folder / "e.service",
        tmp_unit=folder / "everbell-tmp.service",
    )

    def run_program(*words, **_):
        if words[:2] == ("systemctl", "enable"):
            link = service_host.boot_link(node.unit)
            link.parent.mkdir()
            link.symlink_to(node.unit)
        return ""

    (tmp_path / "run/systemd/system").mkdir(parents=True)
    monkeypatch.setattr(service_unit, "NODE", node)
    monkeypatch.setattr(service_host, "SYSTEMD", tmp_path / "run/systemd/system")
    monkeypatch.setattr(service_host, "LINK", root / "link")
    monkeypatch.setattr(system_programs, "run_program", run_program)
    monkeypatch.setattr(service_install_plan, "_is_active", lambda _: False)
    return folder


def test_an_install_flushes_what_it_writes(bare_cli, units, monkeypatch):
    flushes = Flushes(units.parent, monkeypatch)

    assert bare_cli(*INSTALL) == 0, bare_cli.err

    assert flushes.missing() == []


def test_an_edited_unit_is_kept_and_gets_the_ordering(bare_cli, units):
    (units / "e.service").write_text("# mine\n")

    assert bare_cli(*INSTALL) == 0, bare_cli.err

    assert (units / "e.service").read_text() == "# mine\n"
    assert "After=remote-fs.target" in (units / "e.service.d/everbell-order.conf").read_text()


@pytest.mark.parametrize("options", [(), ("--delete-data",)])
def test_an_uninstall_removes_the_ordering_and_its_folder(bare_cli, units, options):
    assert bare_cli(*INSTALL) == 0, bare_cli.err

    assert bare_cli(*UNINSTALL, *options) == 0, bare_cli.err

    assert list(units.glob("e.service*")) == []


def test_an_uninstall_keeps_other_drop_ins(bare_cli, units):
    assert bare_cli(*INSTALL) == 0, bare_cli.err
    override = units / "e.service.d/override.conf"
    override.touch()

    assert bare_cli(*UNINSTALL) == 0, bare_cli.err

    assert list(override.parent.iterdir()) == [override]


def test_a_dry_run_uninstalls_nothing(bare_cli, units):
    assert bare_cli(*INSTALL) == 0, bare_cli.err

    assert bare_cli(*UNINSTALL, "--dry-run") == 0, bare_cli.err

    assert (units / "e.service").exists()
