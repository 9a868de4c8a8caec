"""A shell in which advice is typed, beside an installation and a project that it must not change.

The directories `real` and `decoy` begin as copies of one installation. Its projects `default` and
`shop` each have a job `send mail`, and `default` has the secret `DB`.
"""

import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from shlex import quote

from support.manual.pages import HOME, Shell

DEFAULT_ID = 1
SHOP_ID = 2
PREPARE = """
    mkdir real site && cd real
    everbell init 2>&1 | awk '/^api_/ {print "export EVERBELL_" toupper($1) "=" $2}' > ../admin.env
    everbell project create shop
    everbell job create 'send mail' -p default -- true
    everbell job create 'send mail' -p shop -- true
    echo old | everbell secret set DB -p default
    cp -a ../real ../decoy
    cd ../site && django-admin startproject store .
    echo 'INSTALLED_APPS += ["everbell.django"]' >> store/settings.py
    jobs='{"clear": {"command": "clearsessions", "schedule": "@every 24h"}}'
    echo "SCHEDULED_JOBS = $jobs" >> store/settings.py
    python manage.py migrate
"""
FUNCTIONS = """
by_config() { everbell --config ~/real/everbell.toml "$@"; }
by_server() { everbell --server http://127.0.0.1:9091 "$@"; }
wait_for() { for _ in {1..300}; do eval "$1" && return; sleep 0.1; done; false; }
start_node() {
    everbell start > node.log 2>&1 &
    wait_for 'grep -qs "Ctrl-C to stop" node.log'
}
# Runs a statement on the database of this directory; a query must answer with true.
sql() {
    python -ISc '
import glob, sqlite3, sys
[path] = glob.glob("*everbell*.db") + glob.glob("*everbell*.sqlite3")
cursor = sqlite3.connect(path, isolation_level=None).execute(sys.argv[1])
sys.exit(bool(cursor.description) and not any(cursor.fetchone() or ()))' "$1"
}
"""
PROJECT_QUERIES = (
    "SELECT id, name, version, enabled, parked FROM jobs WHERE project_id = :id",
    "SELECT job_id, slot_us, state, cancel_requested FROM runs WHERE project_id = :id",
    "SELECT name, sealed FROM secrets WHERE project_id = :id",
)
INSTALLATION_QUERIES = (
    "SELECT * FROM holds",
    "SELECT id, scopes, archived FROM credentials",
    "SELECT id, state = 'left' FROM nodes",
)
PROGRAM = r"(?:[\w./-]*python[\d.]* )?(?:everbell|manage\.py|chmod|mv|git) "
COMMAND = re.compile(rf"`({PROGRAM}[^`]*)`|(?:: |-> |  |\(see )({PROGRAM}[^)\n]*)")
"""What a reader copies: the text between backticks, or the rest of a line or parenthesis."""


def advised_command(printed: str, words: str) -> str:
    """Return the first printed command that matches the pattern ``words``."""
    commands = [quoted or plain for quoted, plain in COMMAND.findall(printed)]
    matching = [command for command in commands if re.search(words, command)]
    assert matching, f"no advice with {words!r} in:\n{printed}"
    return matching[0]


class AdviceShell:
    """A shell that knows ``FUNCTIONS``. It prints what happens, for the report of a failure."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._shell = Shell(home, is_home=True)
        self._shell.run(FUNCTIONS)
        # `manage.py` must import the same Everbell as the tests.
        self._shell.run(f"export PYTHONPATH={quote(os.environ['PYTHONPATH'])}")
        self.exit_code = 0

    def type(self, command: str) -> str:
        """Run a command, and return its output with the real paths."""
        lines, self.exit_code = self._shell.run(command)
        printed = "\n".join(lines).replace(HOME, str(self._home))
        print(f"$ {command}\n{printed}")
        return printed

    def run_lines(self, script: str) -> None:
        """Run each line; all must succeed."""
        for line in script.strip().splitlines():
            printed = self.type(line.strip())
            assert self.exit_code == 0, f"{line}\n{printed}"

    def succeeds(self, command: str) -> bool:
        """Return whether a command exits with 0."""
        self.type(command)
        return self.exit_code == 0

    def close(self) -> None:
        """Stop the shell and everything that it started."""
        self._shell.close()


def project_state(directory: Path, project_id: int) -> list[object]:
    """Return the jobs, runs and secrets of a project."""
    with closing(sqlite3.connect(directory / "everbell.db")) as database:
        return [database.execute(query, {"id": project_id}).fetchall() for query in PROJECT_QUERIES]


def installation_state(directory: Path) -> list[object]:
    """Return what advice could change in an installation, and an idle node doesn't."""
    with closing(sqlite3.connect(directory / "everbell.db")) as database:
        rows = [database.execute(query).fetchall() for query in INSTALLATION_QUERIES]
    projects = [project_state(directory, project_id) for project_id in (DEFAULT_ID, SHOP_ID)]
    key = directory / ".everbell"
    return [*rows, *projects, key.read_bytes(), key.stat().st_mode]
