"""Hides headers, variables and the URLs of alerts from users who can't change the job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from everbell.domain.alerts import MAIL
from everbell.domain.job import (
    Action,
    CommandAction,
    Definition,
    HttpAction,
    NotifyAction,
    ScriptAction,
)

MASK = "********"
"""Replaces a value in responses and files. If a request contains it, the stored value is kept."""


def masked(action: Action) -> Action:
    """Return an action without the values of its headers or variables, or its URLs of chats."""
    if isinstance(action, NotifyAction):
        return replace(action, to=masked_addresses(action.to))
    if isinstance(action, HttpAction):
        return replace(action, headers=masked_values(action.headers))
    if isinstance(action, CommandAction | ScriptAction):
        return replace(action, env=masked_values(action.env))
    return action


def masked_values(values: Mapping[str, str]) -> dict[str, str]:
    """Return names with masked values. References to secrets stay visible."""
    return {name: text if "${secret." in text else MASK for name, text in values.items()}


def masked_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses of a message without URLs: those of chats and webhooks have tokens."""
    return tuple(it if MAIL.fullmatch(it) or "${secret." in it else MASK for it in addresses)


def unmasked(new: Definition, old: Definition) -> Definition:
    """Return the new definition with masked values replaced by the stored ones."""
    check = new.check
    if check is not None and old.check is not None:
        check = _restored(check, old.check)
    return replace(new, action=_restored(new.action, old.action), check=check)


def _restored(new: Action, old: Action) -> Action:
    if isinstance(new, HttpAction) and isinstance(old, HttpAction):
        return replace(new, headers=_values(new.headers, old.headers))
    if isinstance(new, CommandAction | ScriptAction) and isinstance(
        old, CommandAction | ScriptAction
    ):
        return replace(new, env=_values(new.env, old.env))
    if isinstance(new, NotifyAction) and isinstance(old, NotifyAction):
        hidden = [it for it in old.to if it not in masked_addresses(old.to)]
        if new.to.count(MASK) == len(hidden):  # otherwise, it is unknown which ones are meant
            return replace(new, to=tuple(hidden.pop(0) if it == MASK else it for it in new.to))
    return new


def _values(new: Mapping[str, str], old: Mapping[str, str]) -> dict[str, str]:
    return {name: old.get(name, text) if text == MASK else text for name, text in new.items()}
