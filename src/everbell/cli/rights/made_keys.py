"""The question about the API keys that a removed person or a revoked key has made."""

from collections.abc import Callable, Mapping
from typing import Any

import click

from everbell.cli.messages import can_ask, say, show_notes
from everbell.client.errors import Conflict
from everbell.domain.errors import MadeKeysRemain
from everbell.domain.messages import Do, Message
from everbell.domain.rights.creators import MADE_KEYS_CHOICES

made_keys_option = click.option(
    "--made-keys",
    type=click.Choice(MADE_KEYS_CHOICES),
    help="Revoke the API keys that they created, or keep them and become their creator.",
)


def remove_and_decide(
    remove: Callable[[Mapping[str, str | None]], Mapping[str, Any]],
    choice: str | None,
    *,
    command: str,
    done: str,
) -> None:
    """Call ``remove`` with a query, and again with the answer if the server needs a choice.

    ``command``: the words after ``everbell`` that repeat the removal. ``done`` reports the removal.
    Raises MadeKeysRemain if a choice is needed and this is not a terminal.
    """
    try:
        answer = remove({"made_keys": choice})
    except Conflict as error:
        if error.code != MadeKeysRemain.code:
            raise
        choice = _ask(error.message, command)
        answer = remove({"made_keys": choice})
    say(done)
    show_notes(answer)


def _ask(message: str, command: str) -> str:
    if not can_ask():
        hint = Message(
            t"revoke them with `{Do(f'{command} --made-keys revoke --yes')}`, or take them over"
            t" with `{Do(f'{command} --made-keys keep --yes')}`"
        )
        raise MadeKeysRemain(message, hint=hint)
    say(message)
    question = "Revoke these keys, or keep them and become their creator?"
    return str(click.prompt(question, type=click.Choice(MADE_KEYS_CHOICES), err=True))
