"""The names of entries' jobs. Celery names an unnamed entry after its call, with all arguments."""

import hashlib
import re
from collections.abc import Mapping
from typing import Any

from everbell.domain.secrets.lookalikes import without_secrets

_LONG_WORD = re.compile(r"[A-Za-z0-9]{16,}")
"""With a digit and a letter, such a word may be a token."""


def names_without_secrets(entries: Mapping[Any, Any]) -> dict[str, str]:
    """Return another name for each entry whose own shows something like a secret."""
    names = {}
    for name, fields in entries.items():
        task = fields.get("task") if isinstance(fields, Mapping) else None
        if isinstance(name, str) and name.startswith(f"{task}("):
            arguments = _LONG_WORD.sub(_hide_token, without_secrets(name.removeprefix(str(task))))
            if "***" in arguments:
                # Two entries may differ only in the hidden part, so the digest includes it.
                digest = hashlib.sha256(name.encode()).hexdigest()
                names[name] = f"{task}(...) {digest[:8]}"
    return names


def _hide_token(word: re.Match[str]) -> str:
    return word[0] if word[0].isalpha() or word[0].isdigit() else "***"
