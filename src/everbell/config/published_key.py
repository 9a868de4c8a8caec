"""Recognizes the secret key that the repository and the sdist of version 1.5 contained."""

import hashlib

from everbell.config.secrets import Secrets
from everbell.domain.messages import Do, Message

KEY_SHA256 = "26b523c0e79c27eb033f80fd98542aa8cf25bc2ce1ebe0561b5167dd2672cf67"
PROBLEM = "the secret key is public: it was in the source code of Everbell 1.5"
HINT = Message(t"stop all nodes, and replace it with `{Do('secret rekey --leaked')}`")


def is_in_use(secrets: Secrets) -> bool:
    """Return whether these secrets, from a file or the environment, have the published key."""
    # `encryption_keys` don't help: signatures and the URLs of jobs still come from the secret key.
    return hashlib.sha256(secrets.key).hexdigest() == KEY_SHA256
