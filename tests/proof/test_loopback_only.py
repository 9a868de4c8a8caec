"""The guard that keeps tests on loopback. Outside addresses are given only to stubs."""

import os
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest

from support.offline import loopback_only
from support.offline.loopback_only import MODULE_CHECKS, REFUSED, SOCKET_CHECKS, UVLOOP_CHECKS

IP = SimpleNamespace(family=socket.AF_INET)
CALLS = [
    *((MODULE_CHECKS, name, lambda host: (host,)) for name in MODULE_CHECKS),
    (SOCKET_CHECKS, "bind", lambda host: (IP, (host, 1))),
    (SOCKET_CHECKS, "connect", lambda host: (IP, (host, 1))),
    (SOCKET_CHECKS, "connect_ex", lambda host: (IP, (host, 1))),
    (SOCKET_CHECKS, "sendto", lambda host: (IP, b"x", (host, 1))),
    (SOCKET_CHECKS, "sendmsg", lambda host: (IP, [b"x"], [], 0, (host, 1))),
    (UVLOOP_CHECKS, "getaddrinfo", lambda host: (None, host, 1)),
    (UVLOOP_CHECKS, "getnameinfo", lambda host: (None, (host, 1))),
    (UVLOOP_CHECKS, "sock_connect", lambda host: (None, IP, (host, 1))),
    (UVLOOP_CHECKS, "create_connection", lambda host: (None, None, host, 1)),
    (UVLOOP_CHECKS, "create_server", lambda host: (None, None, [host], 1)),
]


@pytest.mark.parametrize(("checks", "name", "arguments"), CALLS, ids=[one[1] for one in CALLS])
def test_only_calls_for_loopback_reach_the_lower_layer(checks, name, arguments):
    reached = []
    stub = SimpleNamespace(**{name: lambda *given: reached.append(given)})
    loopback_only.guard(stub, {name: checks[name]})
    is_lookup = name in {"getaddrinfo", "gethostbyname", "gethostbyname_ex"}
    for host in ["a.example", *([] if is_lookup else ["192.0.2.1", "::", "", "::ffff:10.0.0.1"])]:
        with pytest.raises(OSError, match=REFUSED):
            getattr(stub, name)(*arguments(host))
    assert reached == []
    for host in ("127.0.0.1", "localhost"):
        getattr(stub, name)(*arguments(host))
    assert len(reached) == 2


IS_GUARDED = f"""
import socket, uvloop
loop = uvloop.new_event_loop()
loop.close()
for owner, names in (
    (socket, {list(MODULE_CHECKS)}),
    (socket.socket, {list(SOCKET_CHECKS)}),
    (loop, {list(UVLOOP_CHECKS)}),
):
    assert all(hasattr(getattr(owner, name), "check") for name in names), owner
"""


def test_this_process_is_guarded():
    exec(IS_GUARDED, {})


def test_python_programs_that_tests_start_are_guarded():
    done = subprocess.run([sys.executable, "-c", IS_GUARDED], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    assert loopback_only.FOLDER in os.environ["PYTHONPATH"]
