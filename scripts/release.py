"""Builds the wheel and the source distribution into dist/, and tries them as a user would.

The wheel is built from the source distribution, so that is complete too. The wheel and the
checkout's git URL are each installed outside the checkout, where they run a job and serve a page.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from node_files import node_files_in_package
from sign_in import overview

ROOT = Path(__file__).resolve().parents[1]
DIST = ROOT / "dist"


def run(*words: object, cwd: Path = ROOT) -> str:
    """Return the output of a program, or exit with it if the program fails."""
    command = [str(word) for word in words]
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"error: {' '.join(command)} failed\n{done.stdout}{done.stderr}")
    return done.stdout


def require(is_true: object, what: str) -> None:
    """Exit unless something is as expected."""
    if not is_true:
        sys.exit(f"error: expected that {what}")


def try_installed(source: str) -> None:
    """Install the package from a path or URL, and use it."""
    with tempfile.TemporaryDirectory() as place:
        home = Path(place)
        run(sys.executable, "-m", "venv", home / "venv")
        run(home / "venv/bin/python", "-m", "pip", "install", "--quiet", source, cwd=home)
        require((home / "venv/share/everbell/everbell.service").is_file(), "it has the unit")
        everbell = home / "venv/bin/everbell"
        start = [str(everbell), "start", "--init", "--port", "0", "--link"]
        pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen(start, cwd=home, text=True, **pipes) as node:
            try:
                links = (re.match(r"dashboard: (\S+)", line) for line in node.stderr)
                link = next(filter(None, links), None)
                require(link, "the node starts, and prints a link")
                run(everbell, "job", "create", "hello", "--", "echo", "released", cwd=home)
                said = run(everbell, "job", "run", "hello", "--wait", cwd=home)
                require(said == "released\n", "a job runs")
                require("hello" in overview(link[1]), "the dashboard lists the job")
            finally:
                node.terminate()
        version = json.loads(run(everbell, "version", "--json", cwd=home))["data"]["version"]
    print(f"ok: everbell {version} from {source}")


def main() -> None:
    """Build, check and try the files."""
    require(not run("git", "status", "--porcelain"), "every change is committed")
    shutil.rmtree(DIST, ignore_errors=True)
    run(sys.executable, "-m", "build", "--outdir", DIST)
    [wheel], [sources] = DIST.glob("*.whl"), DIST.glob("*.tar.gz")
    for package in (wheel, sources):
        found = node_files_in_package(package)
        require(not found, f"{package.name} has no files of a node, but it has {', '.join(found)}")
    run(sys.executable, "-m", "twine", "check", "--strict", wheel, sources)
    version = wheel.name.split("-")[1]
    changelog = (ROOT / "CHANGELOG.md").read_text()
    require(f"\n## {version}" in changelog, f"CHANGELOG.md has a section for {version}")
    try_installed(str(wheel))
    try_installed(f"git+{ROOT.as_uri()}@{run('git', 'rev-parse', 'HEAD').strip()}")
    print(f"built dist/{wheel.name} and dist/{sources.name}")
    print(f"left to you: git tag v{version}, and publishing with `twine upload dist/*`")


if __name__ == "__main__":
    main()
