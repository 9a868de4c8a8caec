"""Finds the nodes that run with older settings than their configuration file has.

A node reads its file once. If a user adds a mail server and forgets the restart, the file looks
right, but no alert can be mailed. So ``everbell start`` puts a digest of the file's values into its
lock file, and commands such as ``doctor`` compare it. Comments, the order of the settings, flags
and variables don't count.
"""

import hmac
import os
from collections.abc import Iterator
from pathlib import Path

from everbell.bootstrap.finishing import finishing_pids
from everbell.bootstrap.started_nodes import started_nodes
from everbell.config.files import DEFAULT_NAMES, read_document
from everbell.config.loader import Loaded
from everbell.config.secrets import load_secrets
from everbell.domain.errors import ConfigError


def file_digest(loaded: Loaded, key: bytes) -> str:
    """Return a digest of the values in the configuration file; "" = the file can't be read.

    Anyone may read a lock file, so a plain hash would let them guess a password among the values.
    The digest therefore needs the secret key. It begins with a mark of that key, because digests
    that were made with different keys can't be compared.
    """
    values: list[str] = []
    if loaded.path is not None:
        try:
            document = read_document(Path(loaded.path))
        except ConfigError:
            return ""
        for part in (document, *document.included):
            values += _assignments(part.tree)
    return _key_mark(key) + _keyed_digest(key, ascii(sorted(values)))


def restart_notes(loaded: Loaded) -> list[str]:
    """Return a note for each node of this directory that has read other values from the file."""
    file_name = Path(loaded.path or "").name
    # A node that started without a file would read one with a default name at its restart.
    file_names = {file_name, ""} if file_name in DEFAULT_NAMES else {file_name}
    finishing = finishing_pids(loaded.directory)
    nodes = [
        node
        for node in started_nodes(loaded.directory)
        if node.config in file_names and node.process.pid not in finishing
    ]
    key = _readable_key(loaded) if nodes else None
    if key is None:
        return []

    current = file_digest(loaded, key)
    return [
        f"{file_name or 'the configuration'} has changed since node {node.name} started;"
        " restart the node to use the new settings"
        for node in nodes
        if current and node.file_digest.startswith(_key_mark(key)) and node.file_digest != current
    ]


def _readable_key(loaded: Loaded) -> bytes | None:
    try:
        secrets = load_secrets(loaded.secrets_home, os.environ)
    except ConfigError:
        return None
    return None if secrets is None else secrets.key


def _assignments(value: object, name: str = "") -> Iterator[str]:
    """Yield a string such as ``.server.port=9090`` for each value in a parsed file."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _assignments(inner, f"{name}.{key}")
    elif value is not None:
        yield f"{name}={value!r}"


def _key_mark(key: bytes) -> str:
    return _keyed_digest(key, "settings") + ":"


def _keyed_digest(key: bytes, text: str) -> str:
    return hmac.new(key, text.encode(), "sha256").hexdigest()[:16]
