"""The set-up scripts recover from a failure, and say all that is missing at once."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PYTHON = """#!/bin/sh
# Behaves like Debian's Python, whose `venv` needs a package.
case "$2" in
venv) mkdir -p "$VENV/bin"; cp "$0" "$VENV/bin/python"; [ -e package ] && touch "$VENV/pip" ;;
*realpath*) echo "$0" ;;
pip) [ -e "$VENV/pip" ] ;;
esac
"""


def run(script, folder, **env):
    words = ["/bin/sh", ROOT / "scripts" / script]
    env = os.environ | env
    return subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, check=False)


def program(path, text):
    path.write_text(text)
    path.chmod(0o755)
    return str(path)


def test_the_set_up_works_after_its_hint_was_followed(tmp_path):
    env = {"PYTHON": program(tmp_path / "python", PYTHON), "VENV": "venv"}
    for _ in range(2):
        assert "python3.15-venv" in run("setup.sh", tmp_path, **env).stderr
    (tmp_path / "package").touch()
    assert run("setup.sh", tmp_path, **env).returncode == 0


def test_a_user_without_root_gets_one_command_for_all_programs(tmp_path):
    program(tmp_path / "id", "#!/bin/sh\necho 1000")
    done = run("setup-programs.sh", tmp_path, PATH=str(tmp_path))
    [command] = [line for line in done.stderr.splitlines() if "sudo" in line]
    assert {"nodejs", "postgresql", "chromium-headless-shell"} <= set(command.split())
    assert "will be skipped" in done.stderr
    assert done.returncode == 0
