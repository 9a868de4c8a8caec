"""The settings of this node, without their secret values."""

import re
from typing import Any, NamedTuple

from everbell.config.fields import all_fields, shown_value
from everbell.usecases.context import Actor, Services

_WITH_TOKENS = frozenset({"notifications.heartbeat_url", "telemetry.traces_endpoint"})
"""URLs whose path may be a secret."""


class Setting(NamedTuple):
    """A setting with its dotted name."""

    name: str
    value: Any
    is_default: bool
    description: str


async def visible(services: Services, actor: Actor) -> list[Setting]:
    """Return every setting, for an administrator of all projects. Raises ForbiddenError."""
    actor.require_administrator("read the settings")
    settings = []
    for name, field in all_fields().items():
        value = field.of(services.settings)
        settings.append(Setting(name, _shown(name, value), value == field.default, field.doc))
    return settings


def _shown(name: str, value: Any) -> Any:
    value = shown_value(name, value)
    if name in _WITH_TOKENS:
        return re.sub(r"://(?:[^/]*@)?([^/?#]*).*", r"://\1/***", value)
    return value
