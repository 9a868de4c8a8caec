"""The set-up of the tests leaves no service running or enabled, on a machine with systemd."""

import pytest

from support.machines.booted_machine import booted

pytestmark = pytest.mark.e2e

CONTROL = """Package: {name}
Version: 1
Architecture: all
Maintainer: Everbell
Description: a service
"""
UNIT = "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
# What debhelper writes into each package with a service.
POSTINST = """#!/bin/sh
deb-systemd-helper enable {name}.service
systemctl daemon-reload
deb-systemd-invoke start {name}.service || true
"""


def build_package(machine, name):
    machine.file(f"/srv/{name}/DEBIAN/control", CONTROL.format(name=name))
    machine.file(f"/srv/{name}/DEBIAN/postinst", POSTINST.format(name=name), 0o755)
    machine.file(f"/srv/{name}/lib/systemd/system/{name}.service", UNIT)
    machine.run("dpkg-deb", "--build", f"/srv/{name}")
    return f"/srv/{name}.deb"


def state(machine, name):
    properties = "--property=ActiveState,UnitFileState"
    machine.run("systemctl", "daemon-reload")
    return set(machine.run("systemctl", "show", "--value", properties, name).split())


def test_only_the_services_that_the_set_up_installs_stay_off(monkeypatch):
    with booted() as machine:
        monkeypatch.delenv("TMPDIR", raising=False)  # the machine doesn't have that folder
        machine.run("rm", "-f", "/usr/sbin/policy-rc.d")  # container images forbid all services
        machine.run("dpkg", "--install", build_package(machine, "earlier"))

        script = "/opt/checkout/scripts/install-packages.sh"
        output = machine.run("sh", script, build_package(machine, "for-tests"))
        machine.run("dpkg", "--install", build_package(machine, "later"))

        assert "for-tests" in output
        assert state(machine, "for-tests") == {"inactive", "disabled"}
        assert state(machine, "earlier") == {"active", "enabled"}
        assert state(machine, "later") == {"active", "enabled"}
