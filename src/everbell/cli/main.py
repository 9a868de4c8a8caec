"""The program ``everbell``. Each group of commands is imported only when it is used."""

import gc
import os
import sys
from collections.abc import Sequence
from typing import NoReturn
lazy import json
lazy import platform

import click
lazy import apsw
lazy from click.shell_completion import get_completion_class

from everbell import __version__
from everbell.cli.advice import advising_for
from everbell.cli.base import FIRST_EXAMPLES, Command, Layout, LazyGroup, State, state
from everbell.cli.messages import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_UNREACHABLE,
    EXIT_USAGE,
    keep_trace,
    say,
    show_error,
)
from everbell.domain.errors import EverbellError, UsageError
from everbell.domain.messages import Do, Message, Text
lazy from everbell.cli.guesses import ANY, hint_for
lazy from everbell.cli.output import print_yaml
lazy from everbell.client.errors import ApiError, ClientError
lazy from everbell.config.passwords import without_password
lazy from everbell.domain.spelling import similar_names


@click.command(cls=Command)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print a script that completes commands, options and names in SHELL.

    For bash and zsh, add to ~/.bashrc or ~/.zshrc: eval "$(everbell completion bash)"
    For fish, write it to ~/.config/fish/completions/everbell.fish
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None, "click knows the three"
    click.echo(completion_class(cli, {}, "everbell", "_EVERBELL_COMPLETE").source())


@click.command(cls=Command)
def version() -> None:
    """Print the versions of Everbell, Python and SQLite."""
    python = platform.python_version()
    sqlite = apsw.sqlite_lib_version()
    versions = {"version": __version__, "python": python, "sqlite": sqlite}
    if state().form == "yaml":
        print_yaml(versions)
    elif state().form == "json":
        click.echo(json.dumps({"data": versions}))
    else:
        click.echo(f"everbell {__version__}\nPython {python}, SQLite {sqlite}")


COMMANDS = {
    "demo": ("everbell.cli.server.demo:demo", "Run a temporary node with sample jobs."),
    "init": (
        "everbell.cli.server.init:init",
        "Set up a directory: configuration, secrets, database.",
    ),
    "start": ("everbell.cli.server.start:start", "Start a node: scheduler, workers and API."),
    "service": ("everbell.cli.server.service:service", "Install Everbell as a systemd service."),
    "stop": ("everbell.cli.server.stop:stop", "Stop the node of this directory."),
    "open": ("everbell.cli.rights.sign_in:open_", "Print a link that signs in to the dashboard."),
    "status": (
        "everbell.cli.health.status:status",
        "Show nodes, active runs, failing jobs and holds.",
    ),
    "job": ("everbell.cli.jobs.job:job", "Create, edit, run and list jobs."),
    "run": ("everbell.cli.runs.run:run", "List runs, read their output, cancel and retry them."),
    "failed": ("everbell.cli.work.failed:failed", "List, retry and dismiss work that has failed."),
    "ping": ("everbell.cli.urls.ping:ping", "Report a job that runs elsewhere."),
    "why": ("everbell.cli.ledger.why:why", "Explain why a job ran, or didn't."),
    "schedule": (
        "everbell.cli.schedule:schedule",
        "Explain and check schedules, without a server.",
    ),
    "alert": ("everbell.cli.alerts:alert", "Send mail or requests when jobs fail or recover."),
    "hold": ("everbell.cli.holds:hold", "Pause jobs, and release them."),
    "import": (
        "everbell.cli.importing.import_:import_",
        "Import jobs from cron, systemd, keiji or Scheduler0.",
    ),
    "apply": ("everbell.cli.files.apply:apply", "Create, change and remove jobs to match a file."),
    "export": ("everbell.cli.files.export:export", "Write jobs to a file or a crontab."),
    "report": (
        "everbell.cli.runs.report:report",
        "Compare each job's duration, CPU and memory with the period before.",
    ),
    "verify": (
        "everbell.cli.ledger.verify:verify",
        "Check that no scheduled run was lost or doubled.",
    ),
    "simulate": (
        "everbell.cli.ledger.simulate:simulate",
        "Show what would happen during an outage.",
    ),
    "backfill": ("everbell.cli.work.backfill:backfill", "Run jobs for times in the past."),
    "project": ("everbell.cli.projects:project", "Manage projects, the namespaces of jobs."),
    "limit": ("everbell.cli.projects:limit", "Limit how many jobs run at the same time."),
    "secret": (
        "everbell.cli.secrets:secret",
        "Store passwords and tokens that jobs use.",
    ),
    "credential": (
        "everbell.cli.rights.credential:credential",
        "Manage API keys and this node's secrets.",
    ),
    "person": ("everbell.cli.rights.person:person", "Invite people to the dashboard."),
    "sign-in": (
        "everbell.cli.rights.sign_in:sign_in",
        "Check access rules; list and end sessions.",
    ),
    "audit": ("everbell.cli.audit:audit", "List who changed what, and when."),
    "node": ("everbell.cli.cluster:node", "List, add, drain and remove nodes."),
    "agent": ("everbell.cli.agents:agent", "Run commands on other machines."),
    "cluster": ("everbell.cli.cluster:cluster", "Show how the work is spread over the nodes."),
    "config": ("everbell.cli.server.config:config", "Write, check and show the configuration."),
    "doctor": ("everbell.cli.health.doctor:doctor", "Find problems, and how to fix them."),
    "backup": (
        "everbell.cli.database.backup:backup",
        "Back up the database while nodes are running.",
    ),
    "compact": ("everbell.cli.database.compact:compact", "Make the database file smaller."),
    "restore": ("everbell.cli.database.restore:restore", "Replace the database with a backup."),
    "migrate": ("everbell.cli.database.migrate:migrate", "Move everything to another database."),
    "completion": ("everbell.cli.main:completion", "Print a shell completion script."),
    "version": ("everbell.cli.main:version", "Print the version."),
    # Not listed: what users of other programs type.
    "ps": ("everbell.cli.health.status:status", ""),
    "logs": ("everbell.cli.runs.run:job_logs", ""),
}
LAYOUT = Layout(
    {
        "Common commands": "demo init start open status job run alert import",
        "Schedules and missed runs": "why schedule hold failed backfill verify simulate",
        "Managing jobs": "apply export report project limit secret ping",
        "Server": "service stop config doctor",
        "Database": "backup restore compact migrate",
        "Access": "person credential sign-in audit",
        "Several machines": "node agent cluster",
        "Other commands": "completion version",
        "Options of every command": "--config --server --output --json --quiet --no-color",
    },
    FIRST_EXAMPLES,
)


@click.group(
    cls=LazyGroup,
    is_program=True,
    lazy=COMMANDS,
    layout=LAYOUT,
    context_settings={"max_content_width": 100},
    epilog="Exit codes: 0 ok, 1 failed, 2 usage, 3 run failed, 4 not allowed, 5 not found, "
    "6 conflict, 7 unreachable, 8 pending, 130 interrupted.",
)
@click.version_option(__version__, prog_name="everbell", message="%(prog)s %(version)s")
def cli() -> None:
    """Everbell is a cron server that accounts for every scheduled run."""
    state().on_command(click.get_current_context().invoked_subcommand or "")


class Verb(LazyGroup):
    """A verb before its noun, as users of kubectl type it: ``everbell create job``."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the nouns that have this verb."""
        return [noun for noun in COMMANDS if self.get_command(ctx, noun)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command ``everbell NOUN VERB``."""
        group = cli.get_command(ctx, cmd_name)
        if not isinstance(group, LazyGroup) or isinstance(group, Verb):
            return None
        return group.get_command(ctx, str(self.name))

    def unknown(self, ctx: click.Context, name: str) -> UsageError:
        """Return the error for a word that is not a noun; most likely, it is the name of a job."""
        error = super().unknown(ctx, name)
        if self.name == "list":
            return error
        hint = Message(t"for a job with this name: `{Do(f'job {self.name} {name}')}`")
        return UsageError(error.statement, hint=hint)


for _name in ("create", "list", "get", "delete"):
    cli.add_command(Verb(name=_name, hidden=True, help=f"{_name.title()} something."))


COLLECT_AFTER = 100_000
"""New objects between two runs of the garbage collector. A node sets its own number."""


def main(args: Sequence[str] | None = None) -> NoReturn:
    """Run the command line and exit with the documented code."""
    _fill_closed_streams()
    # Most objects of a command come from imports, and stay: collecting them only takes time.
    gc.set_threshold(COLLECT_AFTER)
    at = State()
    at.owns_process = True
    code = run(args, at)
    gc.freeze()
    sys.exit(code)


def _fill_closed_streams() -> None:
    """Open /dev/null for each standard stream that is closed (``>&-``).

    Otherwise the next file that is opened, such as the database, would get the number 1 or 2.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            mode = os.O_RDONLY if number == 0 else os.O_WRONLY
            opened = os.open(os.devnull, mode)
            if opened != number:
                os.dup2(opened, number)
                os.close(opened)
            setattr(sys, name, os.fdopen(number, "r" if number == 0 else "w"))


def run(args: Sequence[str] | None = None, at: State | None = None) -> int:
    """Run the command line and return the exit code. Expected errors print no trace."""
    at = at or State()
    with advising_for(at):
        return _run(args, at)


def _run(args: Sequence[str] | None, at: State) -> int:
    try:
        result = cli.main(
            args=list(args) if args is not None else None,
            prog_name="everbell",
            standalone_mode=False,
            obj=at,
        )
    except click.exceptions.Exit as exit_request:
        return exit_request.exit_code
    except click.ClickException as error:
        typed = sys.argv[1:] if args is None else args
        at.read_place(typed)
        return _show_click_error(error, typed)
    except EverbellError as error:
        return show_error(error)
    except KeyboardInterrupt, click.Abort:
        say("interrupted")
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        # The reader closed the pipe (`| head`): no error, but the exit must not flush again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_OK
    except Exception as error:  # noqa: BLE001  (a person gets a message, not a trace)
        return _show_other_error(error)
    return result if isinstance(result, int) else EXIT_OK


def _show_other_error(error: Exception) -> int:
    """Print an error of the client or the operating system; for a bug, save the traceback."""
    if isinstance(error, ApiError):
        return show_error(error)
    if isinstance(error, ClientError):
        say(f"error: {error}")
        return EXIT_UNREACHABLE
    if isinstance(error, TimeoutError):
        say("error: timed out")
        return EXIT_UNREACHABLE
    if isinstance(error, OSError):
        name = f"{error.filename}: " if error.filename else ""
        say(f"error: {name}{error.strerror or error}")
        return EXIT_FAILED
    say(f"error: {type(error).__name__}: {error}")
    keep_trace(error)
    return EXIT_FAILED


def _similar_options(error: click.NoSuchOption, context: click.Context) -> list[str]:
    """Return the options that resemble an unknown one, best first.

    Click compares the dashes too, and so takes ``--at`` for a misspelling of ``--then``.
    """
    options = {option.lstrip("-"): option for option in error.possibilities or ()}
    # For a job, only a typo counts: an option that merely looks similar would give a wrong job.
    takes_command = any(param.name == "command" for param in context.command.params)
    cutoff = 0.75 if takes_command else 0.6
    names = similar_names(error.option_name.lstrip("-"), options, cutoff)
    return [options[name] for name in names]


def _usage_hint(error: click.UsageError, context: click.Context) -> Text:
    hint: Text = ""
    if isinstance(error, click.NoSuchOption):
        hint = hint_for(context, error.option_name)
        if not hint and (similar := _similar_options(error, context)):
            hint = f"did you mean `{similar[0]}`?"
    # Click has no class for a surplus argument.
    elif isinstance(error, click.MissingParameter) or type(error) is click.UsageError:
        hint = hint_for(context, ANY)
    return hint or f"see `{context.command_path} --help`"


def _show_click_error(error: click.ClickException, args: Sequence[str]) -> int:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        say(error.format_message())
        return EXIT_USAGE
    text = error.message if isinstance(error, click.NoSuchOption) else error.format_message()
    for argument in args:  # the message may repeat a database's URL that is in the wrong place
        text = text.replace(argument, without_password(argument))
    message = " ".join(text.split()).rstrip(".")
    say(f"error: {message[:1].lower() + message[1:]}")
    if isinstance(error, click.UsageError) and error.ctx is not None:
        say(t"hint: {_usage_hint(error, error.ctx)}")
    return EXIT_USAGE if isinstance(error, click.UsageError) else EXIT_FAILED
