"""The contexts of all TLS connections that Everbell opens.

The client and the server both use this module, so it imports nothing else of Everbell.
"""

import ssl
from functools import cache


def client_context(*, trusts_system: bool = True) -> ssl.SSLContext:
    """Return a new context that verifies a server's chain of certificates, and its name.

    It trusts the authorities that the caller loads into it. With ``trusts_system``, it also trusts
    those of the system, or of ``SSL_CERT_FILE`` and ``SSL_CERT_DIR``, which are read now.
    """
    # Python's default context, which most libraries take, sets VERIFY_X509_STRICT. That refuses an
    # authority from a plain `openssl req -x509`, although curl and psql accept it.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As in curl, a trusted certificate doesn't have to be a root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if trusts_system:
        context.load_default_certs()
    return context


def https_context(*, trusts_system: bool = True) -> ssl.SSLContext:
    """Return a new ``client_context`` that announces HTTP/1.1, which some servers require."""
    context = client_context(trusts_system=trusts_system)
    context.set_alpn_protocols(["http/1.1"])
    return context


@cache
def shared_https_context() -> ssl.SSLContext:
    """Return this process's one ``https_context``, which callers must not change.

    Reading the system's authorities blocks, and they take about 1 MB.
    """
    return https_context()
