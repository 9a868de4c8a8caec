"""Messages about failed requests."""

import errno
import socket
import ssl
from functools import lru_cache
from http import HTTPStatus

import aiohttp
from yarl import URL

from everbell.domain.connection_errors import TRUST_ADVICE, UNKNOWN_AUTHORITY, descriptor_shortage
from everbell.domain.jobs.actions import Tls
from everbell.domain.stored_sentences import (
    CERTIFICATE_REFUSED,
    CONNECTION_REFUSED,
    LOOKUP_FAILED,
    NO_ADDRESS,
    NO_TLS,
)

HEAD_MAX = 64 * 1024
"""Bytes of the headers of a response."""


class EndlessAnswer(aiohttp.ClientError):
    """A target sent interim responses, headers or tiny chunks without end."""


class HeadTooLarge(aiohttp.ClientError):
    """A response has more than ``HEAD_MAX`` bytes of headers."""


class ResponseReset(aiohttp.ClientPayloadError):
    """The connection was reset during the body of a response."""


def where(target: URL) -> str:
    """Return the host and port of a URL."""
    host = target.raw_host or ""
    return f"[{host}]:{target.port}" if ":" in host else f"{host}:{target.port}"


@lru_cache(maxsize=64)
def status_text(status: int) -> str:
    """Return the status with its standard phrase, ignoring the server's own text."""
    try:
        return f"{status} {HTTPStatus(status).phrase}"
    except ValueError:
        return str(status)


_REASONS = {
    errno.ECONNREFUSED: f"{CONNECTION_REFUSED} {{}}",
    errno.ECONNRESET: "connection reset by {}",
    errno.EHOSTUNREACH: "no route to {}",
    errno.ENETUNREACH: "network of {} is unreachable",
    errno.ETIMEDOUT: "{} does not respond",
    errno.EPIPE: "connection closed by {}",
}


def proxy_error_text(error: Exception, target: URL, proxy: URL) -> str:
    """Return the message if the proxy is the reason for an error, or else an empty text."""
    if descriptor_shortage(error):  # the proxy isn't to blame
        return ""
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"the proxy {where(proxy)} refused {where(target)}: {status_text(error.status)}"
    place = (proxy.raw_host, proxy.port)
    if isinstance(error, aiohttp.ClientConnectorError) and (error.host, error.port) == place:
        return f"the proxy is unavailable: {error_text(error, proxy)}"
    return ""


def reset_text(target: URL, status: int) -> str:
    """Return the message for a reset response without a length, which often looks complete."""
    return (
        f"{where(target)} reset the connection after status {status}, so the response may be"
        " incomplete; the receiver should read the request's body, or send Content-Length"
    )


def error_text(error: aiohttp.ClientError | OSError, target: URL) -> str:
    """Return the message for a request without a usable response."""
    place = where(target)
    if isinstance(error, HeadTooLarge):
        return f"{place} sent more than {HEAD_MAX // 1024} KiB of headers"
    if isinstance(error, EndlessAnswer):
        return f"{place} sent interim responses (1xx) or headers endlessly"
    if isinstance(error, aiohttp.ClientConnectorDNSError | socket.gaierror):
        if error.errno == socket.EAI_AGAIN:  # the name servers are silent, or report a failure
            return f"{LOOKUP_FAILED} {target.raw_host} failed: no usable answer"
        return f"{NO_ADDRESS} {target.raw_host}"
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        verify_message = getattr(error.certificate_error, "verify_message", "")
        reason = verify_message or "it does not match the name"
        return f"{CERTIFICATE_REFUSED} {place} is refused: {reason}"
    if alert := _tls_alert(error):
        return f"{place} refused the TLS connection: {alert}"
    if isinstance(error, aiohttp.ClientSSLError):
        return f"{NO_TLS} {place}"
    if isinstance(error, aiohttp.ServerDisconnectedError):
        return f"{place} closed the connection without a response"
    if isinstance(error, aiohttp.ClientPayloadError):
        return f"{place} closed the connection before the end of its response"
    if isinstance(error, aiohttp.ClientResponseError):
        return f"{place} sent a response that is not HTTP"
    number = getattr(error, "errno", None)
    if number in _REASONS:
        return _REASONS[number].format(place)
    return f"no connection to {place}"


def is_unknown_authority(error: Exception) -> bool:
    """Return whether no trusted authority has signed the server's certificate."""
    return getattr(error.__cause__, "verify_code", None) in UNKNOWN_AUTHORITY


def may_be_tls_refusal(error: Exception) -> bool:
    """Return whether either side of an HTTPS request may have refused the other's certificate."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError) or _tls_alert(error):
        return True
    # Many servers just hang up. With TLS 1.3, they do so after the client's handshake has ended.
    is_reset = isinstance(error.__cause__, ConnectionResetError | BrokenPipeError)
    return is_reset or isinstance(error, aiohttp.ServerDisconnectedError)


def tls_advice(error: Exception, tls: Tls | None, *, is_alert: bool) -> str:
    """Return what to append to the message about a failed HTTPS request; it may be empty."""
    if is_alert:  # it has no `tls`
        return f"; {TRUST_ADVICE}" if is_unknown_authority(error) else ""
    if is_unknown_authority(error):
        if tls is not None and tls.ca is not None:
            return "; its authority is not in the job's --tls-ca"
        return "; to trust a private authority, use --tls-ca"
    if isinstance(error, aiohttp.ClientConnectorCertificateError) or not may_be_tls_refusal(error):
        return ""
    if tls is not None and tls.client is not None:
        return "; check that it accepts the certificate in --tls-client"
    return "; if it requires a client certificate, use --tls-client"


def _tls_alert(error: Exception) -> str:
    """Return the alert that the server sent, such as ``certificate required``; empty = none."""
    if not isinstance(error.__cause__, ssl.SSLError):
        return ""
    reason = getattr(error.__cause__, "reason", None) or ""
    return reason.partition("_ALERT_")[2].replace("_", " ").lower()
