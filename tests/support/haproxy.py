"""Debian's HAProxy in front of a test's container engine, as in a proxy for the socket."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.free_ports import free_port
from support.nodes import until

UNPACKED = Path(__file__).resolve().parents[2] / ".venv/haproxy"


@contextlib.contextmanager
def haproxy(engine_socket: str, folder: Path, *rules: str) -> Iterator[str]:
    """Yield the address of a proxy with these rules."""
    assert UNPACKED.is_dir(), "run `make test-setup` as root"
    port = free_port()
    lines = [
        "global",
        f"stats socket 127.0.0.2:{port} level admin",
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


def cut_streams(address: str) -> None:
    """Make a proxy close all its connections, as it does with idle ones."""
    with socket.create_connection(("127.0.0.2", int(address.rpartition(":")[2]))) as control:
        control.sendall(b"shutdown sessions server engine/engine\n")
        assert not control.recv(1000).strip()
