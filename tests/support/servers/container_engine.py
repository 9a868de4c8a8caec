"""A real Docker or Podman with its own socket, data and namespaces. It needs root.

It never uses an engine that is already on the machine, or that engine's command line.
``TEST_ENGINE=podman`` chooses Podman, which must be installed.
"""

import contextlib
import io
import json
import os
import resource
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from support.processes.nodes import until
from support.requirements import require

UNPACKED = Path(__file__).resolve().parents[3] / ".venv/docker"
IMAGE = "localhost/busybox:test"
SOCKET_GROUP = 4242
USERS = b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\napp:x:1000:1000::/:/bin/sh\n"
# The shell stays the first process, so everything ends with it. /run has other engines' sockets.
ISOLATED = (
    'set -e; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs "$0/data"; mount --make-rshared /;'
    ' ln -s "$0/engine.sock" /run/docker.sock; "$BUSYBOX" ip link set lo up; "$@" & wait'
)


def compose_labels(service: str, number: int = 1) -> dict[str, str]:
    """Return the labels that Compose gives to a container of ``PROJECT/SERVICE``."""
    project, name = service.split("/")
    own = {"project": project, "service": name, "container-number": str(number), "oneoff": "False"}
    return {f"com.docker.compose.{key}": value for key, value in own.items()}


class ContainerEngine:
    """A running engine with a BusyBox image. ``bridge``: containers may have networks."""

    def __init__(self, kind: str = "", *, bridge: bool = False) -> None:
        require("root", "docker")
        self.kind = kind or os.environ.get("TEST_ENGINE", "docker")
        self.place = Path(tempfile.mkdtemp(prefix="engine-"))
        self.socket = str(self.place / "engine.sock")
        (self.place / "data").mkdir()
        programs = f"{UNPACKED}/usr/bin:{UNPACKED}/usr/sbin:/usr/bin:/usr/sbin:/bin:/sbin"
        self.env = {
            "PATH": programs,
            "BUSYBOX": str(next(UNPACKED.glob("**/bin/busybox"))),
            "HOME": str(self.place),
            "DOCKER_HOST": f"unix://{self.socket}",
            "DOCKER_CONFIG": str(self.place),
            "CONTAINERS_CONF": str(self.place / "containers.conf"),
        }
        words = self._docker(bridge) if self.kind == "docker" else self._podman()
        namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        with (self.place / "log").open("wb") as log:
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig=KILL", "unshare", *namespaces, "sh", "-c", ISOLATED,
                 self.place, *words],
                env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        try:
            until(self._answers, 30, f"{self.kind} answers")
            os.chown(self.socket, 0, SOCKET_GROUP)
            Path(self.socket).chmod(0o660)
            self.add_image(IMAGE)
        except BaseException:
            self.close()
            raise

    def _docker(self, bridge: bool) -> list[str]:
        settings = {
            "hosts": [self.env["DOCKER_HOST"]],
            "data-root": f"{self.place}/data",
            "storage-driver": "vfs",
            "cgroup-parent": f"/{self.place.name}",
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "iptables": bridge,
            **({} if bridge else {"bridge": "none"}),
        }
        version = subprocess.check_output(["dockerd", "--version"], env=self.env, text=True)
        if "version 20." in version:
            settings |= {"deprecated-key-path": f"{self.place}/key.json", "oom-score-adjust": 0}
        (self.place / "daemon.json").write_text(json.dumps(settings))
        return ["dockerd", f"--config-file={self.place}/daemon.json"]

    def _podman(self) -> list[str]:
        # The limits are for machines without CAP_SYS_RESOURCE.
        files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        Path(self.env["CONTAINERS_CONF"]).write_text(
            f'[containers]\ndefault_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]\n'
            '[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n'
            'lock_type = "file"\n[network]\nnetwork_backend = "netavark"\n'
            f'network_config_dir = "{self.place}/networks"\n'
        )
        return [
            "podman", f"--root={self.place}/data", "--runroot=/run/containers",
            "--storage-driver=vfs", "system", "service", "--time=0", self.env["DOCKER_HOST"],
        ]  # fmt: skip

    def _answers(self) -> bool:
        assert self.process.poll() is None, (self.place / "log").read_text()[-4000:]
        return Path(self.socket).exists() and bool(self.docker("ps", check=False))

    def docker(self, *words: str, stdin: bytes = b"", check: bool = True) -> str:
        """Run Docker's command line against this engine; return its output."""
        command = [UNPACKED / "usr/bin/docker", *words]
        done = subprocess.run(
            command, env=self.env, input=stdin, capture_output=True, timeout=600, check=False
        )
        assert not check or done.returncode == 0, f"{words}: {done.stderr.decode()}"
        return done.stdout.decode()

    def inside(self) -> list[str]:
        """Return the words that run a command with the engine's network and mounts."""
        return ["nsenter", f"--target={self.process.pid}", "--net", "--mount"]

    def add_image(self, name: str, labels: dict[str, str] | None = None, without: str = "") -> None:
        """Import BusyBox, with links to all its programs except one."""
        busybox, packed = self.env["BUSYBOX"], io.BytesIO()
        programs = subprocess.check_output([busybox, "--list"], text=True).split()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for name_of_folder in ("bin", "etc"):
                folder = tarfile.TarInfo(name_of_folder)
                folder.type, folder.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(folder)
            tar.add(busybox, "bin/busybox")
            for program in set(programs) - {"busybox", without}:
                link = tarfile.TarInfo(f"bin/{program}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
            users = tarfile.TarInfo("etc/passwd")
            users.size = len(USERS)
            tar.addfile(users, io.BytesIO(USERS))
        changes = [f"LABEL {key}={value}" for key, value in (labels or {}).items()]
        options = [f"--change={it}" for it in ("ENV PATH=/bin", *changes)]
        self.docker("import", *options, "-", name, stdin=packed.getvalue())

    def add(self, name, *command, labels=None, options=(), image=IMAGE) -> None:
        """Replace a container. With a command it is only created; without one it runs."""
        self.remove(name)
        words = ["create"] if command else ["run", "--detach", "--stop-signal=KILL"]
        words += [f"--name={name}", "--network=none", f"--cgroup-parent=/{self.place.name}"]
        words += [f"--label={key}={value}" for key, value in (labels or {}).items()]
        self.docker(*words, *options, image, *(command or ("sleep", "86400")))

    def remove(self, name: str) -> None:
        """Remove a container, if it exists."""
        self.docker("rm", "--force", name, check=False)

    def processes(self, name: str) -> list[str]:
        """Return the command lines in a running container, without its own and zombies."""
        rows = self.docker("exec", name, "ps", "-o", "stat,args").splitlines()[2:]
        found = [row.split(None, 1)[1] for row in rows if not row.startswith("Z")]
        return [it for it in found if not it.endswith("ps -o stat,args")]

    def close(self) -> None:
        """Kill the engine with all its containers, and remove what it has created."""
        self.process.kill()
        self.process.wait()
        groups = Path("/sys/fs/cgroup")
        tops = [*groups.glob(self.place.name), *groups.glob(f"*/{self.place.name}")]

        def remove_groups() -> bool:
            for folder, _, _ in (it for top in tops for it in os.walk(top, topdown=False)):
                Path(folder).rmdir()
            return True

        with contextlib.suppress(AssertionError):
            until(remove_groups, 3, "the processes of the containers have ended")
        shutil.rmtree(self.place, ignore_errors=True)
