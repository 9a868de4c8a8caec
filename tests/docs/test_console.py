"""Every command that a page shows is run, and prints what the page says it prints."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.manual.pages import HIDDEN, PAGES, ROOT, Shell, blocks, check, steps
from support.manual.readme import README
from support.processes.free_ports import free_port
from support.requirements import require

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

# `console` is run in a separate directory against real nodes; `python NAME` is a file there.
# `console checkout` belongs to a checkout of the sources: its `make` targets must exist (the tests
# can't run themselves).
# `console postgres` needs a server (test_postgresql_page.py).
# `console root` and `console containers` change a system: tests check only what they name.
# The README's examples run in a clone (test_readme.py and test_readme_on_a_server.py).

REQUIREMENTS_OF_PAGES = {
    "cluster-without-server.md": ["rqlite"],
    "control-bus.md": ["go"],
    "use-the-clients.md": ["node"],
}


def pages_with(info: str) -> list[Path]:
    return [p for p in PAGES if any(b.info == info for b in blocks(p, "console"))]


def shown(page: Path) -> str:
    return page.relative_to(ROOT).as_posix()


@pytest.mark.parametrize("page", [page for page in pages_with("") if page != README], ids=shown)
@pytest.mark.system
def test_every_command_of_a_page_does_what_the_page_says(page: Path, tmp_path: Path) -> None:
    require(*REQUIREMENTS_OF_PAGES.get(page.name, []))
    home = tmp_path / "reader"
    home.mkdir()
    # The program that starts faster doesn't follow a page's PYTHONPATH.
    shell = Shell(home, installed=page.name == "own-action.md")
    for named in blocks(page, "python", "javascript", "go"):
        if named.info:
            (home / named.info).write_text(named.text)
    try:
        plain = (block for block in blocks(page, "console") if not block.info)
        check(shell, (step for block in plain for step in steps(block)), shown(page))
    finally:
        shell.close()


@pytest.mark.parametrize("page", pages_with("checkout"), ids=shown)
def test_documented_checkout_commands_exist(page: Path) -> None:
    for block in blocks(page, "console"):
        for step in steps(block) if block.info == "checkout" else []:
            program, *words = step.command.partition("#")[0].split()
            if program in {"export", "cd"}:
                continue
            harmless = {
                "make": ["make", "-n", *words],
                "pipx": ["test", "-f", f"{words[-1]}/pyproject.toml"],
                "everbell": [sys.executable, "-m", "everbell", *words, "--help"],
            }
            done = subprocess.run(
                harmless[program], cwd=ROOT, capture_output=True, text=True, check=False
            )
            assert done.returncode == 0, f"{step.command}: {done.stderr}"


def test_make_run_starts_a_node_with_a_first_job(tmp_path: Path) -> None:
    said = make_run(tmp_path)
    assert any("job 1 `hello` created" in line for line in said), said
    # As if interrupted between storing the job and noting that: the next run continues.
    (tmp_path / "run" / ".first-job").unlink()
    again = make_run(tmp_path)
    assert not any("created" in line or "error" in line for line in again), again


def test_make_run_installs_no_development_tools() -> None:
    planned = subprocess.run(
        ["make", "--dry-run", "--always-make", "run"],
        cwd=ROOT, capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    assert [line.split()[-1] for line in planned.splitlines() if "sh scripts/" in line] == [
        "node",
        "scripts/run.sh",
    ]


def make_run(tmp_path: Path) -> list[str]:
    """Return what `make run` says until the node is up; stop it then."""
    port = str(free_port())
    bin_dir = str(Path(sys.executable).parent)
    node = subprocess.Popen(
        ["sh", "scripts/run.sh"],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={
            **os.environ,
            "PATH": f"{bin_dir}:{os.environ['PATH']}",
            "EVERBELL_RUN_DIR": str(tmp_path / "run"),
            "EVERBELL_SERVER_PORT": port,
        },
    )
    try:
        assert node.stdout is not None
        said: list[str] = []
        for line in node.stdout:
            said.append(line)
            if "Ctrl-C to stop" in line:
                break
        assert any(f"http://127.0.0.1:{port}" in line for line in said), said
        assert any(f"127.0.0.1:{port}/ui/sign-in?link=" in line for line in said), said
        assert not any(line.startswith("next: ") for line in said), said
        assert node.poll() is None, said
    finally:
        node.terminate()
        code = node.wait(40)
        assert node.stdout is not None
        node.stdout.close()
    assert code == 0, said
    return said


def test_no_commands_hide_in_blocks_that_are_not_run() -> None:
    loose = [f"{shown(p)}:{b.line}" for p in PAGES for b in blocks(p, "sh", "bash", "shell")]
    known = {b.info for p in PAGES for b in blocks(p, "console")}
    assert loose == []
    assert known <= {"", "checkout", "containers", "postgres", "root"}


def test_readers_see_no_set_up_of_the_runner() -> None:
    visible = ((page, HIDDEN.sub("", page.read_text())) for page in PAGES)
    marks = ("init.log", "--retry-connrefused", "--retry-all", "$ eval ", "$ sleep ", "$ until ")
    assert [(shown(page), it) for page, text in visible for it in marks if it in text] == []
