"""Debian's HAProxy in front of a test's container engine, as in a proxy for the socket."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import require

UNPACKED = Path(__file__).resolve().parents[3] / ".venv/haproxy"


@contextlib.contextmanager
def haproxy(engine_socket: str, folder: Path, *rules: str, port: int = 0) -> Iterator[str]:
    """Yield the address of a proxy with these rules. Its end cuts all streams."""
    require("haproxy")
    port = port or free_port()
    lines = [
        "listen engine",
        f"bind 127.0.0.1:{port}",
        f"server engine {engine_socket}",
        *(f"timeout {it} 900s" for it in ("connect", "client", "server")),
        *rules,
    ]
    (folder / "haproxy.cfg").write_text("\n  ".join(lines) + "\n")
    env = {"LD_LIBRARY_PATH": ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-*")))}
    words = [UNPACKED / "usr/sbin/haproxy", "-db", "-n", "100", "-f", folder / "haproxy.cfg"]
    with subprocess.Popen(words, env=env) as process:
        try:
            until(lambda: not socket.create_connection(("127.0.0.1", port)).close(), 5, "HAProxy")
            yield f"tcp://127.0.0.1:{port}"
        finally:
            process.kill()
