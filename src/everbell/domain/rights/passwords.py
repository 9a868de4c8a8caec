"""The rules for passwords, and their hashes. Pure, but a hash takes tens of milliseconds."""

import unicodedata

lazy from cryptography.exceptions import InvalidKey
lazy from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from everbell.domain.errors import FieldProblem, ValidationError

SHORTEST = 15
LONGEST = 256
"""Characters of a password. OWASP asks for 15 where there is no second factor."""
_DIFFERENT = 6
_OBVIOUS = (
    "everbell",
    "password",
    "01234567890",
    "12345678901234567890",
    "qwertyuiopasdfghjklzxcvbnm",
    "abcdefghijklmnopqrstuvwxyz",
)


def normal(text: str) -> str:
    """Return a text in one form, however a keyboard has composed its letters."""
    return unicodedata.normalize("NFKC", text)


def check(password: str, name: str) -> None:
    """Raise ValidationError if a person with this name can't choose a password."""
    text = normal(password)
    hint = "use a few unrelated words, or a password manager"
    if not SHORTEST <= len(text) <= LONGEST:
        message = f"needs {SHORTEST} to {LONGEST} characters, and has {len(text)}"
        raise ValidationError.of(FieldProblem("/password", message, hint=hint))
    rest = text.casefold()
    for known in (normal(name).casefold(), *_OBVIOUS):
        for length in range(len(known), 3, -1):
            rest = rest.replace(known[:length], "")
    if len(set(rest)) < _DIFFERENT:
        raise ValidationError.of(FieldProblem("/password", "is too easy to guess", hint=hint))


def hashed(password: str, salt: bytes, pepper: bytes) -> str:
    """Return the Argon2id hash with its parameters, which are OWASP's first choice."""
    kdf = Argon2id(salt=salt, length=32, iterations=2, lanes=1, memory_cost=19_456, secret=pepper)
    return kdf.derive_phc_encoded(normal(password).encode())


def is_hash(stored: str) -> bool:
    """Return whether a text is a result of ``hashed``."""
    return stored.startswith("$argon2id$")


def matches(password: str, stored: str, pepper: bytes) -> bool:
    """Return whether a password has this hash. Without a hash, it takes just as long."""
    if not is_hash(stored):
        hashed(password, bytes(16), pepper)
        return False
    try:
        Argon2id.verify_phc_encoded(normal(password).encode(), stored, pepper)
    except InvalidKey:
        return False
    return True
