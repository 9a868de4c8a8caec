"""Lets systemd try a start again while the boot may still bring an address or a disk.

A VPN's address or a `nofail` mount can appear after the service has started. Without it, the start
ends with exit code 2, like any invalid setting, and the unit never tries again after that code.
"""

import contextlib
import errno
import os
import socket
from collections.abc import Iterator

from everbell.domain.errors import ConfigError, DatabaseMissing, StoreUnavailable
from everbell.domain.times import US
lazy from everbell.system import SystemClock
lazy from everbell.usecases.machines.boot import this_boot

BOOTING_US = 600 * US
"""After this time, the error is final again, so that a lost database triggers `OnFailure=`."""


@contextlib.contextmanager
def retried_while_booting() -> Iterator[None]:
    """Turn a missing address or database into StoreUnavailable (exit code 7) early in a boot."""
    try:
        yield
    except ConfigError as error:
        if _may_appear(error) and _is_service_of_booting_machine():
            raise StoreUnavailable(error.statement, hint=error.advice) from error
        raise


def _may_appear(error: ConfigError) -> bool:
    cause = error.__cause__
    is_unknown_name = isinstance(cause, socket.gaierror)
    is_foreign_address = isinstance(cause, OSError) and cause.errno == errno.EADDRNOTAVAIL
    return is_unknown_name or is_foreign_address or isinstance(error, DatabaseMissing)


def _is_service_of_booting_machine() -> bool:
    if "NOTIFY_SOCKET" not in os.environ:
        return False
    boot = this_boot()
    return boot is not None and SystemClock().now_us() < boot.at_us + BOOTING_US
