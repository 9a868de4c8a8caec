"""A container with a real systemd, whose files are a copy of this machine's."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support.processes.nodes import until
from support.requirements import require

CHECKOUT = Path(__file__).resolve().parents[3]
PROGRAM = "/opt/everbell/bin/everbell"
SUPPORT = "/opt/checkout/tests/support"
PYTHON = (
    f"export PYTHONPATH=/opt/checkout/src:{SUPPORT}/offline PYTHONDONTWRITEBYTECODE=1"
    " SSL_CERT_FILE=/dev/null; exec /opt/everbell/bin/python"
)


class BootedMachine:
    """A container in which systemd is the first process; it shares the network of this machine."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.root = place / "root"
        self._servers = contextlib.ExitStack()
        for name in ("root", "changed", "work"):
            (place / name).mkdir()
        options = f"lowerdir=/,upperdir={place}/changed,workdir={place}/work"
        call("mount", "-t", "overlay", "overlay", "-o", options, str(self.root))
        for target in ("multi-user", "timers"):  # no service of this machine starts there
            wanted = self.root / f"etc/systemd/system/{target}.target.wants"
            shutil.rmtree(wanted, ignore_errors=True)
        (self.root / "etc/machine-id").write_text("")
        for parent in (Path(sys.base_prefix), *Path(sys.base_prefix).parents):
            inside = self.root / parent.relative_to("/")
            inside.chmod(inside.stat().st_mode | 0o055)
        self._power_on()

    def _power_on(self):
        words = [
            "systemd-nspawn", f"--directory={self.root}", f"--bind-ro={CHECKOUT}:/opt/checkout",
            f"--bind-ro={sys.prefix}:/opt/venv",
            "--system-call-filter=adjtimex clock_adjtime",  # as on a real machine
            "--register=no", "--keep-unit", "--console=pipe", "--boot",
        ]  # fmt: skip
        with (self.place / "console").open("wb") as console:
            self.process = subprocess.Popen(
                words, stdin=subprocess.DEVNULL, stdout=console, stderr=console
            )

    def boot(self) -> None:
        """Wait until the container has booted."""
        self.leader = until(self._leader, 20, "systemd started")
        until(lambda: self.run("systemctl", "is-system-running", check=False).strip()
              in {"running", "degraded"}, 60, "the container has booted")  # fmt: skip

    def reboot(self):
        """Shut the container down in good order, and boot it again."""
        self.process.terminate()
        self.process.wait(240)
        self._power_on()
        self.boot()

    def install(self):
        """Put this checkout's Everbell where the guides install it."""
        self.file(PROGRAM, f'#!/bin/sh\n{PYTHON} -m everbell "$@"\n', 0o755)
        venv = self.root / "opt/everbell"
        (venv / "bin/python").symlink_to(Path(sys.executable).resolve())
        (venv / "lib").symlink_to("/opt/venv/lib")
        shutil.copy(Path(sys.prefix) / "pyvenv.cfg", venv)

    def _leader(self) -> str:
        assert self.process.poll() is None, (self.place / "console").read_text()
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        for child in children.split():
            with contextlib.suppress(OSError):  # a helper that has just ended
                if os.readlink(f"/proc/{child}/exe").endswith("/systemd"):
                    return child
        return ""

    def run(self, *words: str, check: bool = True) -> str:
        """Run a command as root in the container; return its output."""
        inside = ["nsenter", "--target", self.leader, "--all", *words]
        done = subprocess.run(inside, capture_output=True, text=True, timeout=90, check=False)
        assert not check or done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def serve(self, command: str) -> None:
        """Start a server in the container that prints "ready", and ends with its input."""
        inside = ["nsenter", "--target", self.leader, "--all", "sh", "-c", command]
        server = subprocess.Popen(inside, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._servers.enter_context(server).stdout.readline() == b"ready\n"

    def close(self) -> None:
        """Power the container off and forget its files."""
        self._servers.close()
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):  # a busy machine
            self.process.wait(20)
        self.process.kill()
        self.process.wait()
        call("umount", "--lazy", str(self.root))

    def file(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file in the container."""
        place = self.root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(text)
        place.chmod(mode)


def call(*words: str) -> None:
    subprocess.run(words, check=True, timeout=30)


@contextlib.contextmanager
def booted():
    """Boot a container, and remove it afterwards."""
    require("root", "systemd-nspawn")
    place = Path(tempfile.mkdtemp(prefix="everbell-machine-", dir="/dev/shm"))
    call("mount", "-t", "tmpfs", "tmpfs", str(place))
    made = BootedMachine(place)
    try:
        made.boot()
        yield made
    finally:
        made.close()
        call("umount", "--lazy", str(place))
        place.rmdir()
