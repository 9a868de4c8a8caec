"""Explains why a newer Python refuses a certificate that other programs accept."""

from __future__ import annotations

_EXTENSIONS = {
    85: ("the server's", "authorityKeyIdentifier=keyid"),
    86: ("the authority's", "subjectKeyIdentifier=hash"),
    89: ("the authority's", "basicConstraints=critical,CA:TRUE"),
    92: ("the authority's", "keyUsage=critical,keyCertSign,cRLSign"),
}
"""Whose certificate lacks which extension, by OpenSSL's codes for ``VERIFY_X509_STRICT``."""


def strict_check_hint(error: BaseException) -> str:
    """Return advice if only the strict check refuses a certificate; "" for any other error."""
    code = getattr(error, "verify_code", None)
    if code not in _EXTENSIONS:
        return ""
    owner, extension = _EXTENSIONS[code]
    return (
        "Python 3.13 and later check certificates more strictly:"
        f" issue {owner} certificate again, with the extension `{extension}`"
    )
