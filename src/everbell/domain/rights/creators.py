"""Which API keys and invitations come from a person or a key, and the notes that name them.

When a person's sessions end, the keys that they created and the invitations that they sent still
work. The administrator gets a note that lists them. After a removal, the keys need a choice.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Literal

from everbell.domain.amounts import count
from everbell.domain.hint_codes import not_on_pages
from everbell.domain.messages import Do, Message, Text
from everbell.domain.rights.credentials import ApiKey, Creator, PersonCredential

NAMED_KEYS = 8
NAME_LENGTH = 30
"""How many keys a note names, and how much of each name. It must fit into a cookie and a header."""
KEYS_IN_ERROR = 100
"""How many keys an error names. It is in a body, so it has more room than a note."""

MadeKeysChoice = Literal["revoke", "keep"]
"""What happens to the keys that a removed person or key made. The remover takes over kept keys."""
MADE_KEYS_CHOICES: tuple[MadeKeysChoice, ...] = ("revoke", "keep")


def keys_from(source: Creator, keys: Iterable[ApiKey]) -> list[ApiKey]:
    """Return the keys that a person or a key has created, directly or through other ``keys``.

    Revoked keys are included, because the keys that they created may still work.
    """
    keys_by_id = {key.id: key for key in keys}
    own_ids = {key.id for key in keys_by_id.values() if _is_same(key.creator, source)}
    creator_ids = {key.id: key.creator.key_id for key in keys_by_id.values()}
    return [keys_by_id[key_id] for key_id in with_descendants(own_ids, creator_ids)]


def invited_by(
    source: Creator, people: Iterable[PersonCredential], keys: Iterable[ApiKey]
) -> list[PersonCredential]:
    """Return the people whose latest invitation is from ``source``, or from one of its keys."""
    key_ids = {key.id for key in keys_from(source, keys)}
    return [
        person
        for person in people
        if _is_same(person.creator, source) or person.creator.key_id in key_ids
    ]


def with_descendants(key_ids: Collection[int], creator_ids: Mapping[int, int | None]) -> list[int]:
    """Return ``key_ids`` and the ids of all keys that come from those keys, in ascending order.

    ``creator_ids`` has each key's id, with the id of the key that created it; None = no key did.
    """
    family: set[int] = set()
    children: dict[int | None, list[int]] = {}
    for key_id, creator_id in creator_ids.items():
        children.setdefault(creator_id, []).append(key_id)
    # After a handover, a key's creator can be a newer key, or even the key itself.
    waiting = [key_id for key_id in creator_ids if key_id in key_ids]
    while waiting:
        key_id = waiting.pop()
        if key_id not in family:
            family.add(key_id)
            waiting += children.get(key_id, [])
    return sorted(family)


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


def key_label(key: ApiKey) -> str:
    """Return a key's name and id, because names aren't unique."""
    return f"{key.name or key.api_key} (id {key.id})"


def made_keys_message(source: Creator, keys: Collection[ApiKey]) -> str:
    """Return the message that a person or key is out, and which keys from them still work."""
    named = [key_label(key) for key in keys]
    if len(named) > KEYS_IN_ERROR:
        named[KEYS_IN_ERROR:] = [f"and {len(named) - KEYS_IN_ERROR:,} more in the list of keys"]
    if source.kind == "key":
        done = f"the key {source.name} is revoked"
    else:
        done = f"{source.name} is removed"
    verb = "works" if len(keys) == 1 else "work"
    remaining = f"{count(len(keys), 'API key')} from {source.name} still {verb}"
    return f"{done}, but {remaining}: {', '.join(named)}"


def remaining_keys_note(person: str, names_by_id: Mapping[int, str]) -> Text:
    """Return a note that names a person's working keys, and says how to revoke them."""
    named = [f"{name[:NAME_LENGTH]} (id {key_id})" for key_id, name in names_by_id.items()]
    if len(named) > NAMED_KEYS:
        named[NAMED_KEYS:] = [f"and {len(named) - NAMED_KEYS:,} more in the list of keys"]
    keys = count(len(names_by_id), "API key")
    verb = "works" if len(names_by_id) == 1 else "work"
    which = "it" if len(names_by_id) == 1 else "each"
    command = not_on_pages(t" with `{Do('credential revoke ID')}`, or")
    how = Message(t"revoke {which}{command} on the page API keys")
    return Message(t"{keys} from {person[:80]} still {verb} ({how}): {', '.join(named)}")


def open_invitations_note(person: str, invited: Collection[PersonCredential]) -> Text:
    """Return a note that names a person's open invitations, and says how to revoke them."""
    named = [guest.name[:NAME_LENGTH] for guest in invited]
    if len(named) > NAMED_KEYS:
        named[NAMED_KEYS:] = [f"and {len(named) - NAMED_KEYS:,} more in the list of people"]
    invitations = count(len(invited), "invitation")
    verb = "works" if len(invited) == 1 else "work"
    command = not_on_pages(t" with `{Do('person reset NAME')}`, or")
    how = Message(t"replace a link{command} on the page People")
    return Message(t"{invitations} from {person[:80]} still {verb} ({how}): {', '.join(named)}")
