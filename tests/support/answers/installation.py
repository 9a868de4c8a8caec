"""One SQLite database on a simulated clock, which every interface opens as it usually does."""

import contextlib
import io
import os
from types import SimpleNamespace
from unittest.mock import patch

import click
from django.core.management import call_command

from everbell.django.client import connect
from everbell.domain.cluster.formats import FORMAT
from everbell.system import SystemClock
from support.answers.week import NOW, microseconds
from support.callers.cli import everbell
from support.callers.interfaces import Interfaces
from support.contracts.making import node
from support.shop import shop_in

MACHINES = {"main": (), "web1": ("role=web",), "web2": ("role=web",)}
"""The machines that are up all week, with their labels."""


class TerminalOutput(io.StringIO):
    def isatty(self):
        return True


class AllInterfaces(contextlib.ExitStack):
    """``server`` has the API, the dashboard and the store; ``client`` is the Python client.

    No node runs. A ``JobPast`` stores what nodes would, so that each job can have its own past.
    """

    def __init__(self, directory):
        super().__init__()
        self.directory = directory

    def __enter__(self):
        with contextlib.ExitStack() as on_error:
            on_error.push(self)
            self._open()
            on_error.pop_all()
        return self

    def _open(self):
        self.set_clock(NOW)
        self.enter_context(patch.object(SystemClock, "now_us", lambda _: self.now_us))
        # On a busy machine, the dashboard would otherwise show its tabs without their counts.
        self.enter_context(patch("everbell.usecases.recent.WAIT_S", 60.0))
        self.enter_context(contextlib.chdir(self.directory))

        # `migrate` stores the shop's own jobs, so they go to a database that we then delete.
        self.enter_context(shop_in(self.directory))
        call_command("migrate", verbosity=0)
        for file in self.directory.glob("db-everbell.*"):
            file.unlink()
        url = f"sqlite:///{self.directory}/everbell.db"
        self.enter_context(patch.dict(os.environ, EVERBELL_DATABASE_URL=url, TZ="UTC"))
        self.command("init")

        self.server = self.enter_context(Interfaces(cli=None, projects=()))
        self.client = self.enter_context(connect())
        for name, labels in MACHINES.items():
            self.add_machine(name, labels, last_heard=NOW)

    def set_clock(self, time):
        """Set the clock of every interface, forward or back."""
        self.now_us = microseconds(time)

    def add_machine(self, name, labels=(), *, last_heard, **fields):
        """Store a node that has been up since Monday."""
        heard_us = microseconds(last_heard)
        machine = node(
            name,
            host=name,
            labels=(f"host={name}", *labels),
            format=FORMAT,
            started_us=microseconds("Mon 00:00"),
            heartbeat_us=heard_us,
            lease=heard_us + 60_000_000,
            **fields,
        )
        self.server.run(self.server.services.store.heartbeat(machine))

    def command(self, *words):
        """Run a command of `everbell`, and return its standard output."""
        done = everbell(self.directory, dict(os.environ), *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def command_on_terminal(self, *words):
        """Do the same on a wide terminal, and return the text without its colours."""
        done = self.try_on_terminal(*words)
        assert done.returncode == 0, done.stderr
        return click.unstyle(done.stdout)

    def try_on_terminal(self, *words):
        """Run a command that may fail on a wide terminal, and return the ``CompletedProcess``."""
        with (
            patch("support.callers.cli.io", SimpleNamespace(StringIO=TerminalOutput)),
            patch.dict(os.environ, COLUMNS="250"),
        ):
            return everbell(self.directory, dict(os.environ), *words)
