"""Containers that record their restarts: each writes "start" and "term" to its own file /log."""

from support.processes.nodes import until
from support.servers.container_engine import ContainerEngine

IDLE = "while :; do sleep 0.1; done"
SERVER = f"trap 'echo term >> /log; exit' TERM; echo start >> /log; {IDLE}"
UNTOUCHED = ["start"]
RESTARTED_ONCE = ["start", "term", "start"]


def serve(engine: ContainerEngine, name, script=SERVER, *options, labels=None) -> None:
    """Replace a container with one that runs a script, and wait for its first line."""
    engine.add(name, "sh", "-c", script, options=("--stop-timeout=60", *options), labels=labels)
    engine.docker("start", name)
    until(lambda: log(engine, name), 20, f"{name} has started")


def log(engine: ContainerEngine, name: str) -> list[str]:
    """Return what a container has recorded; nothing while it isn't running."""
    return engine.docker("exec", name, "cat", "/log", check=False).split()


def remove_all(engine: ContainerEngine) -> None:
    """Remove all containers, without the time to stop that Podman would give them."""
    for container_id in engine.docker("ps", "--all", "--quiet").split():
        engine.docker("kill", container_id, check=False)
        engine.remove(container_id)
