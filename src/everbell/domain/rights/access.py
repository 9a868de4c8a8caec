"""Access rules: which role a person gets in the dashboard. Pure."""

import re
import shlex
from collections.abc import Iterable
from typing import NamedTuple

from everbell.domain.record import Record
from everbell.domain.rights.levels import Scope
from everbell.domain.shell.words import split_words

ROLES: dict[str, tuple[Scope, ...]] = {
    "viewer": ("read",),
    "runner": ("read", "run"),
    "operator": ("read", "run", "write"),
    "developer": ("read", "run", "write", "exec"),
    "admin": ("admin",),
}
MAX_TEXT = 255
MAX_GROUPS = 1000
"""Maximum characters of a subject, email or group, and maximum groups of a person."""
_KEYS = ("group", "email", "subject", "project")


class Person(Record, frozen=True, kw_only=True):
    """What a provider or a proxy says about a person. ``email`` is empty unless it is verified."""

    subject: str
    email: str = ""
    groups: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The name for pages and the audit log."""
        return self.email or self.subject

    @property
    def is_readable(self) -> bool:
        """Whether it has a subject, and its texts are printable and within the limits."""
        texts = (self.subject, self.email, *self.groups)
        is_plain = all(len(text) <= MAX_TEXT and text.isprintable() for text in texts)
        return bool(self.subject) and len(self.groups) <= MAX_GROUPS and is_plain


def plain_groups(groups: Iterable[str]) -> tuple[str, ...]:
    """Return the groups that a rule can name. One with an odd name must not lock a person out."""
    return tuple(group for group in groups if len(group) <= MAX_TEXT and group.isprintable())


class AccessRule(NamedTuple):
    """A role for people who meet all ``conditions``, in one project or ("") in all."""

    text: str
    role: str
    project: str
    conditions: dict[str, str]

    def matches(self, person: Person) -> bool:
        """Return whether a person meets all conditions."""
        values = {"group": person.groups, "email": (person.email,), "subject": (person.subject,)}
        return all(
            any(value and _fits(key, pattern, value) for value in values[key])
            for key, pattern in self.conditions.items()
        )


def _fits(key: str, pattern: str, value: str) -> bool:
    # ASCII only: otherwise, letters of other scripts would match a domain too.
    flags = re.IGNORECASE | re.ASCII if key == "email" else re.NOFLAG
    return bool(re.fullmatch(_as_regex(pattern), value, flags))


def _as_regex(pattern: str) -> str:
    """Return the regular expression for a text in which ``*`` stands for any characters."""
    first, *others = map(re.escape, pattern.split("*"))
    if not others:
        return first
    # The first place of a part is always the best. Trying the others too would multiply the time.
    middle = "".join(f"(?>.*?{part})" for part in others[:-1])
    return f"{first}{middle}.*{others[-1]}"


def parse_rule(text: str) -> AccessRule:
    """Parse ``operator group=shop project=shop``. Raises ValueError with the reason."""
    try:
        role, *words = split_words(text) or [""]
    except ValueError:
        raise ValueError("has a quote that isn't closed") from None
    if role not in ROLES:
        problem = f"must begin with a role: {', '.join(ROLES)}"
        raise ValueError(problem)
    conditions: dict[str, str] = {}
    for word in words:
        key, _, value = word.partition("=")
        if key not in _KEYS or not value or key in conditions:
            problem = f"has `{word}`; it takes one value each for {', '.join(_KEYS)}"
            raise ValueError(problem)
        conditions[key] = value
    project = conditions.pop("project", "")
    if not conditions:
        raise ValueError("names no group, email or subject")
    return AccessRule(shlex.join([role, *words]), role, project, conditions)


def rules_for(texts: Iterable[str], person: Person) -> list[AccessRule]:
    """Return the rules that a person can choose from: the first that matches for each project.

    A rule for all projects is the last one, because it wins in all remaining projects.
    """
    by_project: dict[str, AccessRule] = {}
    for rule in map(parse_rule, texts):
        if "" not in by_project and rule.matches(person):
            by_project.setdefault(rule.project, rule)
    return list(by_project.values())
