"""Hashes, derived secrets and encryption, all based on the installation's secret key. Pure."""

import base64
import hashlib
import hmac
from collections.abc import Sequence
from functools import lru_cache

import msgspec
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from everbell.domain.errors import RefusedError
from everbell.domain.secrets.stored_secret import Secret

_WEBHOOK_CONTEXT = b"everbell/webhook/v1/"
_VALUES_CONTEXT = b"everbell/secrets/v1"
NONCE_BYTES = 12


def hash_secret(secret_key: bytes, secret: str) -> str:
    """Return the hex HMAC-SHA256 of an API secret; only this is stored.

    A fast keyed hash is enough: API secrets are 32 random bytes, never chosen by users.
    """
    return hmac.new(secret_key, secret.encode(), hashlib.sha256).hexdigest()


@lru_cache(maxsize=4096)
def derive_webhook_secret(secret_key: bytes, project_uuid: str) -> bytes:
    """Return the 32 bytes that sign the callbacks of a project's jobs."""
    context = _WEBHOOK_CONTEXT + project_uuid.encode()
    return hmac.new(secret_key, context, hashlib.sha256).digest()


def derive_cluster_secret(secret_key: bytes, purpose: str) -> bytes:
    """Return 32 bytes with which the nodes of a cluster recognize each other."""
    return hmac.new(secret_key, b"everbell/cluster/v1/" + purpose.encode(), hashlib.sha256).digest()


def webhook_secret_text(secret: bytes) -> str:
    """Return the ``whsec_`` form that Standard Webhooks libraries expect."""
    return "whsec_" + base64.b64encode(secret).decode("ascii")


def key_check(secret_key: bytes) -> str:
    """Return a value that differs for each secret key and does not reveal it."""
    return hmac.new(secret_key, b"everbell/key-check/v1", hashlib.sha256).hexdigest()[:32]


def seal(key: bytes, secret: Secret, project_and_value: tuple[str, str], nonce: bytes) -> Secret:
    """Return the secret with its value encrypted (AES-256-GCM).

    ``project_and_value``: the uuid of its project, and the value. ``nonce``: 12 random bytes, new
    for each call. The ciphertext is bound to project, name and hosts: an attacker who can only
    write to the database can't move a value to another project, or remove its limit to hosts.
    """
    project_uuid, value = project_and_value
    sealed = encrypt(key, _label(secret, project_uuid), value, nonce)
    return msgspec.structs.replace(secret, sealed=sealed, key_id=key_id(key))


def unseal(keys: Sequence[bytes], secret: Secret, project_uuid: str) -> str:
    """Return the value of a secret, decrypted with the matching key.

    Raises RefusedError if it can't be decrypted.
    """
    key = next((candidate for candidate in keys if key_id(candidate) == secret.key_id), None)
    if key is None:
        raise RefusedError(
            f"secret {secret.name!r} is encrypted with another key ({secret.key_id})",
            hint="copy the .everbell file with that key to this node, or set the secret again",
        )
    value = decrypt(key, _label(secret, project_uuid), secret.sealed)
    if value is None:
        raise RefusedError(
            f"the stored value of secret {secret.name!r} is damaged or was changed in the database",
            hint="set the secret again",
        )
    return value


def encrypt(key: bytes, label: bytes, text: str, nonce: bytes) -> bytes:
    """Return the nonce and a ciphertext, which can only be decrypted with the same label."""
    return nonce + _cipher(key).encrypt(nonce, text.encode(), label)


def decrypt(key: bytes, label: bytes, sealed: bytes) -> str | None:
    """Return the text that ``encrypt`` got; None if the ciphertext is damaged."""
    try:
        return _cipher(key).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], label).decode()
    except InvalidTag, ValueError:
        return None


@lru_cache(maxsize=16)
def key_id(key: bytes) -> str:
    """Return the id of a key that encrypts secrets. It does not reveal the key."""
    return hmac.new(key, _VALUES_CONTEXT + b"/id", hashlib.sha256).hexdigest()[:12]


@lru_cache(maxsize=16)
def _cipher(key: bytes) -> AESGCM:
    return AESGCM(hmac.new(key, _VALUES_CONTEXT, hashlib.sha256).digest())


def _label(secret: Secret, project_uuid: str) -> bytes:
    return "\n".join((project_uuid, secret.name, *secret.hosts)).encode()
