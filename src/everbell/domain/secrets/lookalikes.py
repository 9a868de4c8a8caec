"""Hides what looks like a password or a token in a text whose secrets aren't known. Pure."""

import re

SEARCHED = 2000
"""How many characters are searched and returned. Some of the patterns take quadratic time."""
# One shell word, with any quoted parts.
_VALUE = r"""(?:'[^']*'?|"[^"]*"?|\\.|[^\s'"\\])+"""
# A name that may announce a secret in free text. It is broader than `_SECRET_NAME`, which is for
# the names of fields: even `author=` counts here.
_NAME = r"(?:pass|pwd|secret|token|key|auth|credential|signature)[\w.-]{0,40}"
_REFERENCE = re.compile(r"""['"]?\$\{secret\.[\w.-]+\}['"]?""")
_SECRETS = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        r"""(://[^\s/:@]*:)([^\s/]+)(?=@)""",  # ://user:SECRET@
        r"""(\b(?:bearer|basic) +)([^\s'"]+)""",  # Bearer SECRET
        r"""([?&][\w.%-]{1,80}=)([^\s&'"]+)""",  # ?any=SECRET
        # token=SECRET or "token": SECRET, but not after the `{` of `${secret.NAME}`, and not a
        # value that the patterns above have dealt with.
        rf"""((?<!\{{){_NAME}(?:["']?: *|=))(?!\*\*\*|bearer |basic )({_VALUE})""",
        # --password SECRET
        rf"""((?<!\S)--?[\w-]{{0,40}}{_NAME} +)(?!-)({_VALUE})""",
        # -u user:SECRET
        rf"""((?<!\S)(?:-u *|--user[ =])['"]?[^\s:]+:)({_VALUE})""",
        # mysql -pSECRET
        rf"""(\b(?:mysql|mariadb|mongo|sshpass)[^|;&]*? (?-i:-p) ?)({_VALUE})""",
        # redis-cli -a SECRET
        rf"""(\bredis-cli[^|;&]*? -a )({_VALUE})""",
    )
]
"""Each has two groups: what announces a secret, and the secret."""
_URL = re.compile(r"""(://[^\s/'"]+)(/[^\s'"?]*)""")
_TOKEN = re.compile(r"(?=[^/]*[0-9A-Z])[\w:=+%-]{16,}")
"""In a URL's path, 16 or more characters that look random, because of a digit or a capital."""
_SECRET_NAME = re.compile(
    # Short words count only as whole words, so that `author`, `passenger` and `s3_key` are shown.
    r"passw|passphrase|secret|token|credential|signature|authorization"
    r"|(?:api|access|private|license|ssh)[_-]?key|(?<![a-z])(?:pass|pwd|auth)(?![a-z])"
    r"|(?:^|\.)key$",
    re.IGNORECASE,
)


def is_secret_name(name: str) -> bool:
    """Return whether the name of a field suggests that its value is a secret."""
    return _SECRET_NAME.search(name) is not None


def without_secrets(text: str) -> str:
    """Return the beginning of a text on one line, with ``***`` for what looks like a secret."""
    text = " ".join(text[:SEARCHED].split())
    for pattern in _SECRETS:
        text = pattern.sub(_hide_value, text)
    return _URL.sub(_hide_tokens_in_path, text)


def _hide_value(match: re.Match[str]) -> str:
    # A reference only names a secret.
    return match[0] if _REFERENCE.fullmatch(match[2]) else f"{match[1]}***"


def _hide_tokens_in_path(url: re.Match[str]) -> str:
    return url[1] + _TOKEN.sub("***", url[2])
