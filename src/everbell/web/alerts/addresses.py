"""The labels that pages show in place of an alert's URLs, which may contain tokens."""

import hmac
from collections import Counter
from collections.abc import Sequence
from urllib.parse import urlsplit

from everbell.domain.alerts.chat_services import CHAT_SERVICES
from everbell.domain.alerts.push import push_service
from everbell.domain.fields import MASK
from everbell.domain.rights.masking import masked_addresses
from everbell.web.shared.visit import invalid

HIDDEN = "(address hidden)"
_KINDS = {
    "http": "Webhook",
    "https": "Webhook",
    "gotify": "Gotify",
    **{scheme: service.label for scheme, service in CHAT_SERVICES.items()},
}
"""The name of the service for each scheme of a URL."""


def shown_addresses(addresses: Sequence[str], *, with_hosts: bool) -> list[str]:
    """Return addresses with a unique label for each hidden one, such as ``Slack 2 (...)``.

    Some services put a token into the host, so only a person who may read the URLs gets hosts.
    """
    places = [(_kind(address), _host(address) if with_hosts else "") for address in addresses]
    masks = masked_addresses(addresses)
    totals = Counter(place for place, mask in zip(places, masks, strict=True) if mask == MASK)
    numbers: Counter[tuple[str, str]] = Counter()
    shown = []
    for place, mask in zip(places, masks, strict=True):
        if mask != MASK:
            shown.append(mask)
            continue
        kind, host = place
        numbers[place] += 1
        number = f" {numbers[place]}" if totals[place] > 1 else ""
        at_host = f" at {host}" if host else ""
        shown.append(f"{kind}{number}{at_host} {HIDDEN}")
    return shown


def form_lines(addresses: Sequence[str], key: bytes) -> list[str]:
    """Return the lines of a form. That of a hidden address ends with a mark, such as ``#3f2a9c``.

    The numbers in labels shift when an address is removed, so only the mark identifies it.
    """
    labels = shown_addresses(addresses, with_hosts=True)
    return [
        f"{label} {_mark(address, key)}" if label.endswith(HIDDEN) else label
        for label, address in zip(labels, addresses, strict=True)
    ]


def typed_addresses(lines: Sequence[str], stored: Sequence[str], key: bytes) -> list[str]:
    """Return the lines of a form, with the stored address for each mark. Raises ValidationError."""
    by_mark = {_mark(address, key): address for address in stored}
    addresses = [by_mark.get(line.rpartition(" ")[2], line) for line in lines]
    for line in addresses:
        if HIDDEN in line:
            raise invalid("to", f"the alert no longer has `{line:.100}`; delete that line")
    return addresses


def _mark(address: str, key: bytes) -> str:
    """Return a short digest. Without the key, it doesn't help to guess the address."""
    return "#" + hmac.digest(key, f"alert address {address}".encode(), "sha256")[:3].hex()


def _kind(address: str) -> str:
    scheme, _, _ = address.partition("://")
    return _KINDS.get(push_service(address) or scheme, "URL")


def _host(address: str) -> str:
    """Return the host and port of a web address; "" = it has none that is safe to show."""
    try:
        url = urlsplit(address)
    except ValueError:
        return ""
    # A chat's URL has its token in that place. So does one whose password has a slash.
    if url.scheme not in {"http", "https"} or "@" in url.path + url.query + url.fragment:
        return ""
    return url.netloc.rpartition("@")[2]
