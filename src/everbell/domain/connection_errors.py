"""Names the causes of a failed connection that libraries wrap in more general errors."""

import errno

UNKNOWN_AUTHORITY = frozenset({2, 18, 19, 20, 21})
"""OpenSSL's codes for a certificate that is self-signed, or whose issuer isn't trusted."""
TRUST_ADVICE = "to trust a private authority, set SSL_CERT_FILE on the node"
_SHORTAGES = {
    errno.EMFILE: "this process has no free file descriptors (too many open files)",
    errno.ENFILE: "this machine has no free file descriptors (too many open files)",
}


def descriptor_shortage(error: BaseException) -> str:
    """Return the cause if an error comes from a lack of file descriptors; "" for any other."""
    for cause in _with_causes(error):
        if isinstance(cause, OSError) and cause.errno in _SHORTAGES:
            return _SHORTAGES[cause.errno]
    return ""


def refused_certificate(error: BaseException, owner: str) -> str:
    """Return why we refused the certificate of ``owner``, with advice; "" for any other error."""
    for cause in _with_causes(error):
        reason = getattr(cause, "verify_message", None)
        if reason is None:
            continue
        text = f"the certificate of {owner} is refused: {reason}"
        is_unknown = getattr(cause, "verify_code", None) in UNKNOWN_AUTHORITY
        return f"{text}; {TRUST_ADVICE}" if is_unknown else text
    return ""


def _with_causes(error: BaseException) -> list[BaseException]:
    """Return an error and all that led to it."""
    errors = [error]
    for known in errors:  # the list grows while we read it
        for cause in (known.__cause__, known.__context__):
            if cause is not None and cause not in errors:
                errors.append(cause)
    return errors
