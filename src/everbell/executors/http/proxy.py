"""Decides which callbacks go through the proxy."""

import ipaddress

from yarl import URL

from everbell.config.schema import Callbacks
from everbell.domain.address_policy import parse_network


def proxy_for(callbacks: Callbacks, target: URL) -> URL | None:
    """Return the proxy for a URL, or None for a direct connection."""
    if not callbacks.proxy or any(_matches(target, entry) for entry in callbacks.no_proxy):
        return None
    return URL(callbacks.proxy)


def _matches(target: URL, entry: str) -> bool:
    """Return whether an entry is ``*``, or has the URL's host, and its port if it names one."""
    hosts = entry.strip()
    # An IPv6 address has colons itself, so it needs brackets in front of a port.
    if hosts.count(":") == 1 or "]:" in hosts:
        hosts, _, port = hosts.rpartition(":")
        if port != str(target.port):
            return False
    host = (target.raw_host or "").rstrip(".")
    return hosts == "*" or _matches_host(host, hosts.strip("[]"))


def _matches_host(host: str, entry: str) -> bool:
    """Return whether a host is in a network, or is a name or one of its subdomains."""
    try:
        return ipaddress.ip_address(host) in parse_network(entry)
    except ValueError:
        domain = entry.strip().lower().lstrip("*").strip(".")
        return f".{host}".endswith(f".{domain}")
