"""Keeps the sources and names of settings working that only Everbell's first release documented.

That release read ``everbell.conf``, and the environment variables of two other schedulers:

- Scheduler0's keys with a prefix, such as ``SCHEDULER0_LOG_LEVEL`` for ``LogLevel``.
- The Distributed Scheduler's command-line flags, such as ``PGHOST`` for ``--PGHOST``. These
  variables are called *flags* below.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from everbell.compat import distributed_scheduler, scheduler0
from everbell.compat.names import Setting

CONFIG_FILE = "everbell.conf"

SETTINGS = {
    "batch_size": Setting(("engine.batch_size",)),
    "interval": Setting(note="has no effect: each run starts at its planned time"),
}

_PREFIX = "SCHEDULER0_"
_SCHEDULER0 = {name.casefold(): name for name in scheduler0.SETTINGS}
_TOGETHER = ("PGHOST", "REDISHOST")
"""Flags count only if both of these are set. Other programs also use PGHOST and PORT, so those
alone must not change a node's database or port."""


def scheduler0_name(key: str) -> str:
    """Return a key of Scheduler0 in its documented case; other keys stay as they are."""
    return _SCHEDULER0.get(key.casefold(), key)


def without_flags(env: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without PGHOST, REDISHOST, PORT and the variables read with them."""
    return {name: value for name, value in env.items() if name not in distributed_scheduler.FLAGS}


def variables(env: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that ``from_environment`` reads."""
    flags = distributed_scheduler.FLAGS if all(env.get(name) for name in _TOGETHER) else ()
    return [name for name in sorted(env) if (name in flags and env[name]) or _setting(name).ours]


def _setting(variable: str) -> Setting:
    """Return the setting of a ``SCHEDULER0_`` variable; its ``ours`` is empty if we ignore it.

    ``ours`` lists the settings of Everbell that get the value. Variables for cluster settings are
    ignored too, because Everbell's first release had none.
    """
    name = scheduler0_name(variable[len(_PREFIX) :].replace("_", ""))
    setting = scheduler0.SETTINGS.get(name) if variable.upper().startswith(_PREFIX) else None
    if setting is None or any(ours.startswith("cluster.") for ours in setting.ours):
        return Setting()
    return setting


def from_environment(env: Mapping[str, str]) -> Iterator[tuple[str, str, Any]]:
    """Yield variable, setting and value for other schedulers' variables. Raises ConfigError."""
    flags = distributed_scheduler.FLAGS
    names = variables(env)
    flag_values = {name: env[name] for name in names if name in flags}
    # PGHOST and PGPORT both give `database.addr`. With `reversed`, the host is named as the source.
    origins = {flags[name][0]: name for name in reversed(flag_values)}
    for setting, value in distributed_scheduler.settings_from_flags(flag_values).items():
        yield origins[setting], setting, value

    for variable in names:
        alias = _setting(variable)
        yield from ((variable, setting, alias.read(env[variable])) for setting in alias.ours)
