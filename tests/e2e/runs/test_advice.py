"""Types printed advice in a shell: it must solve the problem, and change nothing else.

There are two copies of one installation, `~/real` and `~/decoy`. Each has the projects `default`
(id 1) and `shop` (id 2), and each project has a job `send mail`. The problem is in `~/real`, but
the reader types in `~/decoy`. So advice that forgets `--config` changes the decoy, and advice that
forgets `-p shop` changes the other project. Django's situations have their problem in `~/site`.

The rows use these shell functions from ``support.callers.advice``:

    by_config ...   everbell --config ~/real/everbell.toml ...
    by_server ...   everbell --server URL ..., for the node that `start_node` has started
    start_node      starts a node in this directory and waits for it; `$!` is its process id
    wait_for CMD    repeats a command until it succeeds
    sql STATEMENT   uses this directory's database; a query succeeds if its first row is true
"""

import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from support.callers import advice
from support.callers.advice import DEFAULT_ID, SHOP_ID, AdviceShell
from support.processes.nodes import until


@dataclass(frozen=True)
class Paste:
    """Type the first command of the latest output that matches ``words``."""

    words: str
    placeholders: dict[str, str] = field(default_factory=dict)
    typed_as: str = "{}"
    """The command with what a reader adds, such as the input, or a `&` for a server."""


@dataclass(frozen=True)
class Follow:
    """The latest output has a sentence with ``words``, but no whole command. Type ``command``."""

    words: str
    command: str


@dataclass(frozen=True, kw_only=True)
class Situation:
    """A problem, the command that prints advice for it, and the reader's steps."""

    set_up_both: str = ""
    """Lines that run in both installations, so that misdirected advice has an effect."""
    set_up_real: str = ""
    """Lines that then run only in the installation with the problem."""
    command: str
    """Typed in the decoy's directory, as the steps are. Under Django, that is `~/site`."""
    steps: list[Paste | Follow]
    solved: str
    """A command in the real installation that fails before the steps, and succeeds after them."""
    other_project: int = DEFAULT_ID
    """The project in the real installation that the advice must not change."""
    is_django: bool = False


MAIL = "'send mail' -p shop"
IN_BACKGROUND = "({} > ~/advised.log 2>&1 &)"

# --- set-ups --------------------------------------------------------------------------------------

START_NODE_AND_LOG_IN = "start_node; . ~/admin.env"
LET_THREE_SLOTS_PASS = """
    everbell job create tick -p shop --schedule '@every 1s' --misfire all -- true
    start_node; sleep 3
"""
WRITE_JOB_FILE = """
    printf '%s\\n' 'project = "shop"' '[[jobs]]' 'name = "load"' > ~/jobs.toml
    printf '%s\\n' '[jobs.action]' 'kind = "command"' 'argv = ["true"]' >> ~/jobs.toml
"""
ADD_EXPIRING_KEY = """
    everbell credential create --name 'the wall' --scope read --project shop --expires-in 2d
    sql 'UPDATE credentials SET created_us = expires_us - 90 * 86400000000 WHERE id = 2'
"""
"""Credential 2 was created for 90 days, of which two are left."""

# --- checks that a problem is solved --------------------------------------------------------------

DATABASE_OPENS = f"everbell job get {MAIL}"
NO_HOLD = "sql 'SELECT count(*) = 0 FROM holds'"
NODE_IS_UP = "sql \"SELECT 1 FROM nodes WHERE state = 'up'\""
SHOP_RUN_IS_CANCELLED = "sql \"SELECT 1 FROM runs WHERE state = 'cancelled' AND project_id = 2\""
SHOP_HAS_SECRET = "sql 'SELECT 1 FROM secrets WHERE project_id = 2'"
HELD_SLOTS_HAVE_RUN = (
    f"{NO_HOLD} && sql \"SELECT sum(state = 'succeeded') >= 3 AND NOT sum(reason LIKE '%h_ld%'"
    " AND state IN ('skipped', 'missed')) FROM runs\""
)
"""No hold is left, three runs have succeeded, and no slot was dropped as `hold` or `held`."""
KEY_IS_RENEWED = """sql 'SELECT 1 FROM credentials old JOIN credentials new
    USING (scopes, project_id)
    WHERE old.id = 2 AND new.id = 3 AND round((new.expires_us - new.created_us) / 864e8) = 90'"""
"""Credential 3 has the scopes and the project of credential 2, and also lasts 90 days."""

SITUATIONS = {
    # Files and ports
    "lost key": Situation(
        set_up_real="mv .everbell ~/saved",
        command="by_config job list",
        steps=[Follow("restore it from a backup", "cp -p ~/saved ~/real/.everbell")],
        solved=DATABASE_OPENS,
    ),
    "wrong key": Situation(
        # The key file comes from a third installation.
        set_up_real="""
            mkdir ~/other && (cd ~/other && everbell init)
            mv .everbell ~/saved && cp -p ~/other/.everbell .
        """,
        command="by_config job list",
        steps=[Follow("real/.everbell.*restore", "cp -p ~/saved ~/real/.everbell")],
        solved=DATABASE_OPENS,
    ),
    "key that others can read": Situation(
        set_up_both="chmod 644 .everbell",
        command="by_config job list",
        steps=[Paste("chmod")],
        solved="test $(stat -c %a .everbell) = 600",
    ),
    "port in use": Situation(
        # A node of the decoy has the default port.
        set_up_real="(cd ~/decoy && start_node)",
        command="by_config start",
        steps=[Follow("another server.port", "cd ~/real; EVERBELL_SERVER_PORT=9092 start_node")],
        solved=NODE_IS_UP,
    ),
    "locked database": Situation(
        # A background process, `$!`, keeps a write transaction open.
        set_up_real="""
            export EVERBELL_DATABASE_BUSY_TIMEOUT=0.1
            lock='db = sqlite3.connect("everbell.db"); db.execute("BEGIN IMMEDIATE")'
            python -uc "import sqlite3, signal; $lock; print(); signal.pause()" > locked &
            wait_for 'test -s locked'
        """,
        command=f"by_config job disable {MAIL}",
        steps=[Follow("end or resume that process", "kill $!")],
        solved=f"everbell job disable {MAIL}",
    ),
    "full disk": Situation(
        # A limit on the size of files makes the same writes fail, and needs no root.
        set_up_real='room=0; on_disk() (ulimit -f $room; python -Bm everbell "$@")',
        command="on_disk --config ~/real/everbell.toml job list",
        steps=[Follow("free space", "room=unlimited")],
        solved="on_disk job list",
    ),
    "damaged database": Situation(
        set_up_real="everbell backup ~/saved.db && echo damaged > everbell.db",
        command="by_config job list",
        steps=[Paste(" restore", {"FILE": "~/saved.db"}, typed_as="{} --yes")],
        solved=DATABASE_OPENS,
    ),
    "lost database": Situation(
        set_up_real="everbell backup ~/saved.db && rm everbell.db*",
        command="by_config job list",
        steps=[Paste(" restore", {"FILE": "~/saved.db"}, typed_as="{} --yes")],
        solved=DATABASE_OPENS,
    ),
    "existing backup": Situation(
        # The hold is newer than the first backup, so only a new backup contains it.
        set_up_real=f"mkdir ~/saved; everbell backup ~/saved/everbell.db; everbell hold job {MAIL}",
        command="by_config backup ~/saved/everbell.db",
        steps=[Follow("--force replaces it", "by_config backup ~/saved/everbell.db --force")],
        solved="cd ~/saved && sql 'SELECT 1 FROM holds'",
    ),
    # Nodes and agents
    "no node": Situation(
        command="by_config status",
        steps=[Paste(" start", typed_as=IN_BACKGROUND)],
        solved=NODE_IS_UP,
    ),
    "compacting beside a node": Situation(
        # Both installations have a node. Only the real one may stop.
        set_up_real="start_node && (cd ~/decoy && EVERBELL_SERVER_PORT=9092 start_node)",
        command="by_config compact",
        steps=[Paste(" stop")],
        solved="everbell compact",
    ),
    "dead node": Situation(
        set_up_both="""
            start_node && kill $! && wait $!
            sql "UPDATE nodes SET state = 'dead', lease_until_us = started_us"
        """,
        command="by_config status",
        steps=[Paste("node remove")],
        solved="! everbell status | grep ' dead'",
    ),
    "offline agent": Situation(
        # An agent joins, and is then stopped.
        set_up_real="""
            start_node && mkdir ~/agent
            join=$(everbell agent add web 2>&1 | grep ^EVERBELL_JOIN)
            (cd ~/agent && exec env $join > agent.log 2>&1) &
            wait_for "everbell status | grep 'agents *1 of 1'"
            kill $! && wait $!
        """,
        command="by_config doctor",
        steps=[Paste("agent remove", {"NAME": "web"}, typed_as="{} --yes")],
        solved="! everbell status | grep offline",
    ),
    # Jobs and runs
    "job without a schedule": Situation(
        # Each project of each installation gets a job `load`. Only the newest one may run.
        set_up_both="everbell job create load -p default -- true",
        set_up_real="(cd ~/decoy && everbell job create load -p shop -- true)",
        command="by_config job create load -p shop -- true",
        steps=[Paste("job run")],
        solved="sql 'SELECT count(*) = 1 FROM runs WHERE project_id = 2'",
    ),
    "conflict in apply": Situation(
        set_up_real=WRITE_JOB_FILE + "everbell apply -f ~/jobs.toml --owner old",
        command="by_config apply -f ~/jobs.toml --owner new",
        steps=[Follow("--take-over", "by_config apply -f ~/jobs.toml --owner new --take-over")],
        solved="everbell apply -f ~/jobs.toml --owner new",
    ),
    "waiting retry": Situation(
        # The job has failed, and its retry waits for an hour. The run in `default` must stay.
        set_up_both="everbell job run 'send mail' -p default --at 'in 2h'",
        set_up_real=f"""
            everbell job edit {MAIL} --retries 1 --retry-delay 1h -- false
            everbell job run {MAIL} && start_node
            wait_for "sql 'SELECT 1 FROM runs WHERE attempt = 2'"
        """,
        command=f"by_config job disable {MAIL}",
        steps=[Paste("run cancel", typed_as="{} --yes")],
        solved=SHOP_RUN_IS_CANCELLED,
    ),
    "deferred run": Situation(
        command=f"by_config job run {MAIL} --at 'in 2h'",
        steps=[Paste("run cancel")],
        solved=SHOP_RUN_IS_CANCELLED,
    ),
    "job's name in place of a run": Situation(
        set_up_both=f"everbell job run 'send mail' -p default && everbell job run {MAIL}",
        command=f"by_config run cancel {MAIL}",
        steps=[Paste("run cancel"), Paste("--state queued", typed_as="{} --yes")],
        solved=SHOP_RUN_IS_CANCELLED,
    ),
    "deleted job": Situation(
        set_up_both=f"""
            everbell job delete {MAIL} --yes
            everbell job delete 'send mail' -p default --yes
        """,
        command=f"by_config job get {MAIL}",
        steps=[Paste("job undelete")],
        solved=DATABASE_OPENS,
    ),
    "deleted job that still runs": Situation(
        # The job writes its process id to a file, and sleeps. That process must end.
        set_up_real=f"""
            everbell job edit {MAIL} -- sh -c 'echo $$ > "$0"; exec sleep 60' ~/job.pid
            everbell job run {MAIL} && start_node
            wait_for 'test -s ~/job.pid'
        """,
        command=f"by_config job delete {MAIL} --yes",
        steps=[Paste("run cancel")],
        solved="! test -e /proc/$(cat ~/job.pid)",
    ),
    "parked job in another project": Situation(
        set_up_both="sql \"UPDATE jobs SET parked = 'it failed' WHERE project_id = 2\"",
        command="by_config status",
        steps=[Paste("job resolve")],
        solved="sql \"SELECT parked = '' FROM jobs WHERE project_id = 2\"",
    ),
    "parked job in default": Situation(
        set_up_both="sql \"UPDATE jobs SET parked = 'it failed' WHERE project_id = 1\"",
        command="by_config status",
        steps=[Paste("job resolve")],
        solved="sql \"SELECT parked = '' FROM jobs WHERE project_id = 1\"",
        other_project=SHOP_ID,
    ),
    "output of a parked job": Situation(
        set_up_real=f"""
            everbell job edit {MAIL} --park-after 1 -- sh -c 'echo no paper; false'
            everbell job run {MAIL} && start_node
            wait_for 'everbell status | grep ^parked'
        """,
        command="by_config status",
        steps=[Paste(" logs", typed_as="{} > ~/shown")],
        solved="grep 'no paper' ~/shown",
    ),
    "disabled job in default": Situation(
        # The environment selects `shop`, so the advice must name `default`.
        set_up_both=f"""
            everbell job edit 'send mail' -p default --schedule '@every 24h'
            everbell job disable 'send mail' -p default && everbell job disable {MAIL}
        """,
        command="export EVERBELL_PROJECT=shop; by_config why 'send mail' -p default",
        steps=[Paste("job enable")],
        solved="sql 'SELECT enabled FROM jobs WHERE project_id = 1'",
        other_project=SHOP_ID,
    ),
    # Secrets and keys
    "missing secret": Situation(
        command="cd ~/real; everbell job create load -p shop --env 'DB=${secret.DB}' -- true",
        steps=[Paste("secret set", typed_as="echo new-password | {}")],
        solved=SHOP_HAS_SECRET,
    ),
    "missing secret in apply": Situation(
        set_up_real=WRITE_JOB_FILE + "echo 'env = { DB = \"${secret.DB}\" }' >> ~/jobs.toml",
        command="by_config apply -f ~/jobs.toml",
        steps=[Paste("secret set", typed_as="echo new-password | {}")],
        solved="everbell apply -f ~/jobs.toml",
    ),
    "expiring key in status": Situation(
        set_up_both=ADD_EXPIRING_KEY,
        command="cd ~/real; everbell status",
        steps=[Paste("credential create")],
        solved=KEY_IS_RENEWED,
    ),
    "expiring key in doctor": Situation(
        set_up_both=ADD_EXPIRING_KEY,
        command="by_config doctor",
        steps=[Paste("credential create")],
        solved=KEY_IS_RENEWED,
    ),
    # Holds
    "hold on a server": Situation(
        set_up_real=f"(cd ~/decoy && everbell hold all); {START_NODE_AND_LOG_IN}",
        command=f"by_server hold job {MAIL}",
        steps=[Paste("release")],
        solved=NO_HOLD,
    ),
    "why during a hold": Situation(
        set_up_both="everbell hold all",
        set_up_real=LET_THREE_SLOTS_PASS,
        command="cd ~/real; everbell why tick -p shop",
        steps=[Paste("release")],
        solved=HELD_SLOTS_HAVE_RUN,
    ),
    "hold in doctor": Situation(
        set_up_both=f"everbell hold job {MAIL}",
        command="by_config doctor",
        steps=[Paste("hold release", {"ID": "1"})],
        solved=NO_HOLD,
    ),
    # Django
    "Django without a runner": Situation(
        is_django=True,
        command="python manage.py everbell status",
        steps=[Paste(" start|_runner", typed_as=IN_BACKGROUND)],
        solved=f"{NODE_IS_UP} && python manage.py migrate",
    ),
    "plain start beside manage.py": Situation(
        is_django=True,
        command="everbell start",
        steps=[Paste(" init|_runner", typed_as=IN_BACKGROUND)],
        solved=f"{NODE_IS_UP} && python manage.py migrate",
    ),
    "stray key beside manage.py": Situation(
        is_django=True,
        set_up_real="cp -p ~/decoy/.everbell .",
        command="python manage.py everbell status",
        steps=[Paste("mv ")],
        solved="python manage.py migrate",
    ),
    "hold in Django": Situation(
        is_django=True,
        command="python manage.py scheduled_jobs hold clear",
        steps=[Paste("release")],
        solved=NO_HOLD,
    ),
}


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The installations that each situation copies."""
    home = tmp_path_factory.mktemp("advice") / "home"
    home.mkdir()
    with closing(AdviceShell(home)) as terminal:
        terminal.run_lines(advice.PREPARE)
    return home


@pytest.fixture
def home(prepared: Path, tmp_path: Path) -> Path:
    return shutil.copytree(prepared, tmp_path / "home")


@pytest.fixture
def terminal(home: Path) -> Iterator[AdviceShell]:
    with closing(AdviceShell(home)) as terminal:
        yield terminal


def command_for(step: Paste | Follow, printed: str) -> str:
    """Return what a reader types after this output."""
    if isinstance(step, Follow):
        assert re.search(step.words, " ".join(printed.split())), printed
        return step.command
    command = advice.advised_command(printed, step.words)
    for placeholder, value in step.placeholders.items():
        command = re.sub(rf"\b{placeholder}\b", value, command)
    return step.typed_as.format(command)


@pytest.mark.parametrize("situation", SITUATIONS.values(), ids=SITUATIONS)
def test_advice(situation: Situation, terminal: AdviceShell, home: Path) -> None:
    """The advice solves the problem, and changes neither the decoy nor the other project."""
    real = "~/site" if situation.is_django else "~/real"
    typed_in = real if situation.is_django else "~/decoy"
    is_solved = f"(cd {real} && {situation.solved})"

    # Cause the problem. Read the other project before the set-up can damage its database.
    terminal.run_lines(f"cd ~/decoy\n{situation.set_up_both.strip()}")
    terminal.run_lines(f"cd {real}\n{situation.set_up_both.strip()}")
    other_project_before = advice.project_state(home / "real", situation.other_project)
    terminal.run_lines(situation.set_up_real)
    decoy_before = advice.installation_state(home / "decoy")

    # The command prints advice, and the problem is still there.
    printed = terminal.type(f"cd {typed_in}; {situation.command}")
    assert not terminal.succeeds(is_solved), "the set-up caused no problem"

    # The reader follows the advice. No step changes the decoy, and the last one succeeds.
    for step in situation.steps:
        printed = terminal.type(command_for(step, printed))
        assert advice.installation_state(home / "decoy") == decoy_before
    assert terminal.exit_code == 0, printed

    # The other project is unchanged.
    other_project_after = advice.project_state(home / "real", situation.other_project)
    assert other_project_after == other_project_before

    # The problem goes away, and a command in the background hasn't changed the decoy either.
    until(lambda: terminal.succeeds(is_solved), 10, "the problem is gone")
    assert advice.installation_state(home / "decoy") == decoy_before
