"""The entries of a crontab, and findings about its lines."""

from collections.abc import Mapping
from typing import Literal

import msgspec

from everbell.domain.messages import Text
from everbell.domain.schedule.base import LINT_FROM_US

Level = Literal["error", "warning", "note"]
Dialect = Literal["cron", "busybox", "supercronic"]


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """How much a crontab may yield.

    ``size`` counts the characters of the findings, and of each job with the variables above it.
    """

    jobs: int
    size: int


class TooManyJobsError(Exception):
    """A crontab has more jobs than its limits allow."""


class TooLargeError(Exception):
    """The jobs and findings of a crontab exceed the size that its limits allow."""


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """Where a crontab comes from.

    ``name`` is shown in messages, ``timezone`` is that of the machine. With ``system``, each line
    has a user before the command. The jobs' names begin with ``prefix``. ``now_us`` is the current
    time: warnings about clock changes leave out earlier ones. Only the ``dialect`` cron gives
    ``%`` a meaning, and only supercronic has seconds and years. ``limits``: None = there are none.
    """

    name: str
    timezone: str = "UTC"
    system: bool = False
    prefix: str = ""
    now_us: int = LINT_FROM_US
    dialect: Dialect = "cron"
    limits: Limits | None = None


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """A remark about a line; lines and columns count from 1, line 0 is the whole file.

    An ``error`` is a line that can't be imported. A ``warning`` means that the job may behave
    differently than under cron. A ``note`` describes a harmless difference.
    """

    level: Level
    code: str
    message: Text
    line: int = 0
    column: int = 0
    text: str = ""
    hint: Text = ""


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A line that runs a command. ``env`` holds the variables set above it; entries share it.

    ``shell -c`` runs ``command``; ``stdin`` is the text after the first ``%``. ``user`` is the user
    column of a system crontab. ``jitter_s`` comes from RANDOM_DELAY. ``command_at`` is the index of
    the command in its line. ``has_cron_tz``: the crontab itself sets the ``timezone``.
    """

    line: int
    name: str
    schedule: str
    timezone: str
    command: str
    stdin: str | None = None
    shell: str = "/bin/sh"
    env: Mapping[str, str] = {}
    user: str | None = None
    description: str = ""
    jitter_s: float = 0.0
    command_at: int = 0
    has_cron_tz: bool = False
    mails_only_failures: bool = False
    """The line has the flag ``-n``."""
    text: str = ""
    """The whole line, as the crontab has it."""
    former_name: str = ""
    """The name that release 1.13 gave, which may have a password; "" = the same as ``name``."""


class Crontab(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed crontab: its entries, and the findings in order of lines.

    ``is_blank``: there is no text at all, not even a comment.
    """

    source: Source
    is_blank: bool = False
    entries: tuple[Entry, ...]
    findings: tuple[Finding, ...]

    @property
    def errors(self) -> tuple[Finding, ...]:
        """The lines that can't be imported."""
        return tuple(finding for finding in self.findings if finding.level == "error")
