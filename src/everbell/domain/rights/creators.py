"""Which API keys come from a person or from another key, and the note that names them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from everbell.domain.amounts import count
from everbell.domain.records import Creator, Credential

NAMED_KEYS, NAME_LENGTH = 8, 30
"""How many keys a note names, and how much of each name. It must fit into a cookie and a header."""


def keys_from(source: Creator, keys: Iterable[Credential]) -> list[Credential]:
    """Return the keys that a person or a key has created, directly or through other ``keys``.

    Revoked keys are included, because the keys that they created may still work.
    """
    descendants: dict[int, Credential] = {}
    # A key has a higher id than the key that created it, so one pass finds whole chains.
    for key in sorted(keys, key=lambda key: key.id):
        if _is_same(key.creator, source) or key.creator.key_id in descendants:
            descendants[key.id] = key
    return list(descendants.values())


def _is_same(creator: Creator, source: Creator) -> bool:
    """Compare by id: a name can change, and can later belong to another person."""
    if creator.kind == source.kind == "person":
        return creator.issuer == source.issuer and creator.subject == source.subject
    return creator.kind == source.kind == "key" and creator.key_id == source.key_id


def creator_text(kind: str, name: str, key_id: int | None) -> str:
    """Return the creator of a key for a list: ``ann``, ``key ci (id 3)`` or ``unknown``."""
    if kind == "key":
        return f"key {name} (id {key_id})"
    return name or "unknown"


def remaining_keys_note(person: str, names_by_id: Mapping[int, str]) -> str:
    """Return a note that names a person's working keys, and says how to revoke them."""
    named = [f"{name[:NAME_LENGTH]} (id {key_id})" for key_id, name in names_by_id.items()]
    if len(named) > NAMED_KEYS:
        named[NAMED_KEYS:] = [f"and {len(named) - NAMED_KEYS:,} more in the list of keys"]
    keys = count(len(names_by_id), "API key")
    verb = "works" if len(names_by_id) == 1 else "work"
    which = "it" if len(names_by_id) == 1 else "each"
    how = f"revoke {which} with `everbell credential revoke ID`, or on the page API keys"
    return f"{keys} from {person[:80]} still {verb} ({how}): {', '.join(named)}"
