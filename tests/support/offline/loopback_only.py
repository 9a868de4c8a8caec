"""Makes connections, listeners and name lookups beyond loopback fail before a packet leaves.

It covers Python's ``socket`` module, and uvloop, which has its own sockets and resolver. Python
programs that tests start get it through ``PYTHONPATH``. Node.js, the database servers and the
commands of jobs, which don't inherit that variable, are not covered: give them loopback addresses.
"""

import errno
import functools
import importlib.machinery
import ipaddress
import os
import socket
import sys

FOLDER = os.path.dirname(os.path.abspath(__file__))
REFUSED = "tests use only loopback"


def _address(host):
    """Return the IP address that ``host`` spells, or None for a name."""
    try:
        address = ipaddress.ip_address(os.fsdecode(host))
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def check_lookup(host, *_, **__):
    """Raise gaierror for a name that needs a name server. An address needs none."""
    if host and _address(host) is None and os.fsdecode(host).lower() != "localhost":
        raise socket.gaierror(socket.EAI_NONAME, f"{REFUSED}, not {host!r}")


def check_reverse_lookup(host, *_):
    """Raise gaierror unless the hosts file of every machine knows the name of ``host``."""
    if (host[0] if isinstance(host, tuple) else host) not in {"127.0.0.1", "localhost"}:
        raise socket.gaierror(socket.EAI_NONAME, f"{REFUSED}, not {host!r}")


def check_host(host):
    """Raise OSError unless ``host`` is on loopback. An empty host means all interfaces."""
    check_lookup(host)
    address = _address(host or "::")
    if address is not None and not address.is_loopback:
        raise OSError(errno.EADDRNOTAVAIL, f"{REFUSED}, not {host!r}")


def check_socket(sock, address):
    """Check the address for an IP socket."""
    if sock.family in {socket.AF_INET, socket.AF_INET6} and isinstance(address, tuple):
        check_host(address[0])


def _check_endpoint(_loop, _factory=None, host=None, *_, sock=None, **__):
    if sock is None:
        for one in host if isinstance(host, list | tuple) else [host]:
            check_host(one)


def _check_datagrams(*_, **__):
    raise OSError(errno.EADDRNOTAVAIL, f"{REFUSED}, and uvloop's datagrams can't be checked")


MODULE_CHECKS = {
    "getaddrinfo": check_lookup,
    "gethostbyname": check_lookup,
    "gethostbyname_ex": check_lookup,
    "gethostbyaddr": check_reverse_lookup,
    "getnameinfo": check_reverse_lookup,
}
# Audit events come too late: these methods look up a name before they raise theirs.
SOCKET_CHECKS = {
    "bind": check_socket,
    "connect": check_socket,
    "connect_ex": check_socket,
    "sendto": lambda sock, *given: check_socket(sock, given[-1]),
    "sendmsg": lambda sock, *given: check_socket(sock, given[3] if len(given) > 3 else None),
}
UVLOOP_CHECKS = {
    "getaddrinfo": lambda _loop, host, *_, **__: check_lookup(host),
    "getnameinfo": lambda _loop, sockaddr, *_, **__: check_reverse_lookup(sockaddr),
    "sock_connect": lambda _loop, sock, address: check_socket(sock, address),
    "create_connection": _check_endpoint,
    "create_server": _check_endpoint,
    "create_datagram_endpoint": _check_datagrams,
}


def guard(owner, checks):
    """Make each named function of a module or class call its check first."""

    def checked(function, check):
        @functools.wraps(function)
        def call(*args, **kwargs):
            check(*args, **kwargs)
            return function(*args, **kwargs)

        call.check = check
        return call

    for name, check in checks.items():
        setattr(owner, name, checked(getattr(owner, name), check))


class _UvloopFinder:
    """Guards uvloop when it is imported. Most commands don't import it, and a test checks that."""

    def find_spec(self, name, path=None, _target=None):
        spec = importlib.machinery.PathFinder.find_spec(name, path) if name == "uvloop" else None
        if spec is not None:
            load = spec.loader.exec_module

            def load_and_guard(module):
                load(module)
                guard(module.Loop, UVLOOP_CHECKS)

            spec.loader.exec_module = load_and_guard
        return spec


def python_path(*folders):
    """Return a ``PYTHONPATH`` with these folders that keeps the guard."""
    return os.pathsep.join([FOLDER, *map(str, folders)])


def install():
    """Guard this process. A second call does nothing."""
    if hasattr(socket.getaddrinfo, "check"):
        return
    guard(socket, MODULE_CHECKS)
    guard(socket.socket, SOCKET_CHECKS)
    if "uvloop" in sys.modules:
        guard(sys.modules["uvloop"].Loop, UVLOOP_CHECKS)
    else:
        sys.meta_path.insert(0, _UvloopFinder())
