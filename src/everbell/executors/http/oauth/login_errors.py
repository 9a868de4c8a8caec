"""Recognizes a body that refuses a login. Marketo, Slack and GraphQL APIs send one with a 200."""

import re

SHORT_BYTES = 2048
"""A longer body is probably a report about work, which may mention a login by chance."""
_WORD_BREAK = re.compile(r"[_-]|(?<=[a-z])(?=[A-Z])|(?<=JWT)(?=[A-Z])")
_LOGIN_ERROR = re.compile(
    r"\b(?:"
    r"(?:token|session|jwt) (?:is |has |was |has been )?(?:expired|invalid|revoked)"
    r"|(?:expired|invalid|revoked) (?:access |auth |bearer |oauth )?(?:token|session|jwt)"
    r"|invalid auth|not authed"
    r")\b"
    r'(?!" ?: ?(?:0|false|null))'  # a field of a report, such as `"token_expired": false`
)
# A report about work may quote these words from another service, so they must be a whole message.
_LOGIN_ERROR_ALONE = re.compile(
    r'(?:^|")(?:error: )?(?:401 )?(?:not authenticated|unauthenticated|unauthori[sz]ed)\.?'
    r'(?:$|"(?! ?:))'
)


def is_login_error(body: bytes) -> bool:
    """Return whether a body is short, and has words such as `token expired` or `invalid_auth`."""
    if len(body) > SHORT_BYTES:
        return False
    text = body.decode(errors="replace")
    words = _WORD_BREAK.sub(" ", text).lower()
    return bool(_LOGIN_ERROR.search(words) or _LOGIN_ERROR_ALONE.search(words.strip()))
