"""Recognizes the files of other schedulers."""

import re

from everbell.domain.messages import Do, Message, Text

GUIDE = "docs/reference/other-schedulers.md"
_START = 20_000
"""Characters that are examined."""


def _key(name: str) -> str:
    """Return a pattern for a key of YAML or JSON."""
    return rf'(?:^[ \t-]{{0,40}}{name}:|"{name}"\s*:)'


# The format, its section in the guide, and patterns that must all match.
_FORMATS = (
    ("a Kubernetes CronJob", "Kubernetes", (_key("kind") + r"""\s*["']?CronJob""",)),
    ("a GitHub workflow", "GitHub Actions", (_key("cron"), r"""^["']?on["']?:""")),
    ("a Vercel configuration", "Vercel", (r'"crons"\s*:',)),
    ("an App Engine cron file", "App Engine", (r"^cron:|<cronentries", r"\burl\b")),
    ("a systemd unit", "systemd timers", (r"^\[(?:Timer|Unit|Service)\]",)),
    ("an Ofelia configuration", "Ofelia", (r"^\[job-[a-z-]+ |\bofelia\.job-[a-z-]+\.",)),
    ("a Dkron job", "Dkron", (_key("executor_config"),)),
    ("a Cronicle event", "Cronicle", (r'"timing"\s*:', r'"plugin"\s*:')),
    (
        "an anacrontab",
        "anacron",
        (r"^[ \t]*(?:\d+|@[a-z]+)[ \t]+\d+[ \t]+[A-Za-z][\w.-]*[ \t]+\S",),
    ),
)
_IMPORTS = {"systemd timers": Message(t"use `{Do('import systemd FILE')}`; ")}


def foreign_format(text: str) -> tuple[str, Text] | None:
    """Return the name of another scheduler's format and a hint, or None if the text has none."""
    for name, section, patterns in _FORMATS:
        if all(re.search(pattern, text[:_START], re.MULTILINE) for pattern in patterns):
            return name, (Message(t'{_IMPORTS.get(section, "")}see "{section}" in {GUIDE}'))
    return None
