"""Stops an import that would run a crontab line or a timer twice: there, and as a job."""

import click

from everbell.cli.messages import can_ask, plain, say
from everbell.domain.errors import UsageError
from everbell.domain.messages import Text

# --yes doesn't imply it: scripts pass that for other questions, and would double their work.
beside_original_option = click.option(
    "--beside-original",
    is_flag=True,
    help="Add jobs even if their lines or timers still run here; both will run.",
)


def check_beside_original(message: str, hint: Text, *, dry_run: bool) -> None:
    """Return if the person agrees that work runs twice. A dry run only warns.

    ``message`` says what would run twice, and ``hint`` how to avoid that. Raises UsageError if
    stdin is not a terminal, and Abort if the person does not agree.
    """
    if not (dry_run or can_ask()):
        raise UsageError(f"{plain(message)}; nothing is imported", hint=plain(hint))
    say(f"warning: {plain(message)}\n  hint: {plain(hint)}")
    if not dry_run:
        click.confirm("Import anyway, so that both run?", default=False, abort=True, err=True)
