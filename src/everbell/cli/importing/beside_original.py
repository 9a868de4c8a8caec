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


def confirm_beside_original(message: str, hint: Text, *, allowed: bool) -> None:
    """Return if --beside-original was given (``allowed``), or if the person agrees.

    ``message`` says what would run twice, and ``hint`` how to avoid that. Raises UsageError if
    stdin is not a terminal, and Abort if the person does not agree.
    """
    if allowed:
        return
    if not can_ask():
        raise UsageError(f"{plain(message)}; nothing is imported", hint=plain(hint))
    warn_beside_original(message, hint)
    click.confirm("Import anyway, so that both run?", default=False, abort=True, err=True)


def warn_beside_original(message: str, hint: Text) -> None:
    """Print the problem without asking, as a dry run does."""
    say(f"warning: {plain(message)}\n  hint: {plain(hint)}")
