"""A real node among all the habits of a hosting platform at once, judged by its receivers."""

import base64
import os
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support.processes import program
from support.processes.nodes import NodeProcess, until
from support.processes.read_only import CONTAINER, hand_over
from support.processes.shifted_clock import ShiftedClock
from support.servers.postgres_server import OTHER_MACHINE, PostgresServer
from support.servers.private_https import SLACK, private_https

pytestmark = [pytest.mark.requires("root"), pytest.mark.timeout(400)]

ROLE = "password_role"
"""The only role that the server asks for a password."""


class Platform:
    """PostgreSQL with its own clock, a proxy with a private authority, and mounted secrets."""

    def __init__(self, stack, directory):
        self.directory = directory
        shared = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shared.chmod(0o755)  # for the users of the database and of the node's child processes
        self.proxy = stack.enter_context(private_https(shared / "proxy"))

        self.database_clock = ShiftedClock(shared)
        with pytest.MonkeyPatch.context() as patch:
            for name, value in self.database_clock.variables.items():
                patch.setenv(name, value)
            self.database = stack.enter_context(closing(PostgresServer()))
        self.database.sql(f"CREATE ROLE {ROLE} LOGIN")
        self.database.sql(f"CREATE DATABASE shop OWNER {ROLE}")

        self.mounted = directory / "mounted"
        self.mounted.mkdir()
        key = base64.b64encode(os.urandom(32)).decode()
        (self.mounted / "key").write_text(f"{key}\n")
        url = self.database.url("shop", role=ROLE, host=OTHER_MACHINE)
        (self.mounted / "url").write_text(f"{url}\n")
        (self.mounted / "pgpass").touch(0o600)
        hand_over(self.mounted)

    def set_password(self, password, *, escaped):
        (self.mounted / "pgpass").write_text(f"*:*:*:{ROLE}:{escaped}\n")
        self.database.sql(f"ALTER ROLE {ROLE} PASSWORD '{password}'")

    def variables(self):
        return {
            **os.environ,
            "EVERBELL_SECRET_KEY_FILE": str(self.mounted / "key"),
            "EVERBELL_DATABASE_URL_FILE": str(self.mounted / "url"),
            "PGPASSFILE": str(self.mounted / "pgpass"),
            "EVERBELL_CALLBACKS_PROXY": self.proxy.proxy_url,
            "https_proxy": self.proxy.proxy_url,
            "SSL_CERT_FILE": str(self.proxy.ca),
            "EVERBELL_NODE_LEASE": "60",  # a busy machine must not cost the node its lease
        }

    def paths(self):
        return [request.path for request in self.proxy.received]

    def slots(self):
        """Return the slots (Unix time) of the callbacks that have arrived."""
        ticks = [path for path in self.paths() if path.startswith("/tick/")]
        return [int(path.removeprefix("/tick/")) for path in ticks]

    def wait_for_new_slots(self):
        now_s = time.time()
        until(lambda: sum(slot > now_s for slot in self.slots()) >= 3, 15, "three new callbacks")


class Container(NodeProcess):
    """A node that can write nothing, and whose user id has no account."""

    def __init__(self, platform):
        self._place(platform.directory / "app")
        self.directory.mkdir()
        self._variables = platform.variables()
        words = ["start", "--init", "--port", str(self.port)]
        with (self.directory / "node.log").open("ab") as log:
            self.process = program.start(
                words, self.directory, self._variables, log, inside=CONTAINER
            )

    def cli(self, *words):
        done = program.run(words, self.directory, self._variables)
        assert done.returncode == 0, done.stderr


@pytest.mark.deep
def test_each_slot_arrives_once_and_a_failure_is_reported(tmp_path):
    with ExitStack() as stack:
        # The node starts while the database's clock is two seconds behind.
        platform = Platform(stack, tmp_path)
        platform.database_clock.set_ahead(-2)
        platform.set_password("first", escaped="first")
        node = stack.enter_context(closing(Container(platform)))
        until(node.ready, 30, "the node is ready")
        receiver = f"https://{platform.proxy.address}"
        node.cli("alert", "create", "ops", "--to", f"{receiver}/hook", "--to", SLACK)
        node.cli(
            "job", "create", "tick", "--every", "1s", "--overlap", "allow", "--misfire", "all",
            "--http", f"{receiver}/tick/${{run.slot:unix}}", "--template",
        )  # fmt: skip
        platform.wait_for_new_slots()

        # The clock drifts on, the password changes, and all connections are dropped.
        platform.database_clock.set_ahead(-3)
        platform.set_password(r"db:5432/?A=b\c", escaped=r"db\:5432/?A=b\\c")
        platform.database.terminate_all()
        platform.wait_for_new_slots()

        # A job fails, and both addresses of the alert get a message.
        node.cli("job", "create", "backup", "--cwd", "/", "--", "false")
        node.cli("job", "run", "backup")
        until(lambda: "/hook" in platform.paths(), 20, "the webhook gets the failure")
        chat_path = f"/services/{SLACK.removeprefix('slack://')}"
        until(lambda: chat_path in platform.paths(), 20, "the chat gets the failure")

        # No slot is missing or repeated.
        platform.wait_for_new_slots()
        assert node.stop() == 0
        slots = sorted(platform.slots())
        assert slots == list(range(slots[0], slots[-1] + 1))
