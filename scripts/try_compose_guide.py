"""Follows the guide about jobs in containers, with its Compose file, on an engine of its own.

    python scripts/try_compose_guide.py docker|podman FOLDER

``scripts/test-image.sh`` calls it. The folder has the program `docker-compose`, and the images
`everbell.tar` and `everbell-db.tar`.
"""

import contextlib
import shutil
import subprocess
import sys
from pathlib import Path

from support.manual.pages import ROOT, blocks, steps
from support.processes.nodes import until
from support.servers.container_engine import ContainerEngine

GUIDE = ROOT / "docs/how-to/jobs-in-containers.md"


def follow(engine: ContainerEngine, given: Path) -> None:
    """Run the commands of the guide, and compare their output. Raises AssertionError."""
    (engine.place / "cli-plugins").mkdir()
    shutil.copy(given / "docker-compose", engine.place / "cli-plugins")
    for file, name in (("everbell", "everbell"), ("everbell-db", "postgres:17")):
        engine.docker("load", "--input", f"{given}/{file}.tar")
        engine.docker("tag", f"localhost/{file}", f"docker.io/library/{name}")
    home = engine.place / "shop"
    (home / "backups").mkdir(parents=True)
    [file] = [it for it in blocks(GUIDE, "yaml") if it.info == "compose.yaml"]
    (home / "compose.yaml").write_text(file.text)

    def run(command: str, *, check: bool = True) -> str:
        """Run a command where /var/run/docker.sock and 127.0.0.1 are those of this engine."""
        words = [*engine.inside(), "sh", "-c", f'cd "{home}" && {command}']
        done = subprocess.run(
            words,
            env=engine.env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def wait_for_job(text: str) -> None:
        get = "docker compose exec everbell everbell job get shop-db-dump"
        until(lambda: text in run(get, check=False), 30, f"the job has {text}")
        ask = "docker compose exec db psql -U postgres -h 127.0.0.1 -w shop -c 'select 42'"
        until(lambda: "42" in run(ask, check=False), 30, "the database is up")

    for step in (step for block in blocks(GUIDE, "console") for step in steps(block)):
        shown = run(step.command)
        if " up " in step.command:
            wait_for_job("0 3 * * *")
        elif step.command.endswith("everbell open"):
            page = run(f"{sys.executable} {ROOT}/scripts/sign_in.py '{shown.strip()}'")
            assert "shop-db-dump" in page, page
        elif wanted := "\n".join(step.shown):
            assert shown.strip() == wanted, shown
    (home / "compose.yaml").write_text(file.text.replace("0 3 * * *", "0 5 * * *"))
    run("docker compose up -d")
    wait_for_job("0 5 * * *")
    assert "succeeded" in run("docker compose exec everbell everbell run list --job shop-db-dump")
    assert "dump complete" in run("zcat backups/*.sql.gz")
    assert "ops@example.com" in run("docker compose exec everbell everbell alert list")


if __name__ == "__main__":
    with contextlib.closing(ContainerEngine(sys.argv[1], bridge=True)) as started:
        follow(started, Path(sys.argv[2]))
    print(f"the guide works with {sys.argv[1]}")
