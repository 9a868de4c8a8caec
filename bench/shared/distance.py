"""Puts a database at a distance: a proxy that delays and counts round trips.

The proxy has its own process. In a thread, it would also wait for the benchmark's GIL.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from urllib.parse import urlsplit

from support.proof.network import SilentProxy

DELAY_MS = 2.0
"""The round trip to a database in another zone of the same region."""


class DistantDatabase:
    """The controls of a running proxy. ``url`` reaches the database through the proxy."""

    def __init__(self, direct_url: str, proxy: subprocess.Popen[str]) -> None:
        self._proxy = proxy
        self.url = direct_url.replace(f":{urlsplit(direct_url).port}", f":{self._ask('port')}")

    def set_delay(self, delay_ms: float) -> None:
        """Add this time to each round trip from now on, including on open connections."""
        self._ask(f"delay {delay_ms}")

    def round_trips(self) -> int:
        """Return the round trips of all connections so far."""
        return int(self._ask("round_trips"))

    def _ask(self, request: str) -> str:
        assert self._proxy.stdout is not None
        print(request, file=self._proxy.stdin, flush=True)
        return self._proxy.stdout.readline().strip()


@contextlib.contextmanager
def distant(direct_url: str, delay_ms: float = DELAY_MS) -> Iterator[DistantDatabase]:
    """Run a proxy in front of the server on loopback that has this URL."""
    words = [sys.executable, __file__, str(urlsplit(direct_url).port)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as proxy:
        database = DistantDatabase(direct_url, proxy)
        database.set_delay(delay_ms)
        yield database


def _serve(server_port: int) -> None:
    """Answer each line of the input with one line, until the input ends."""
    with contextlib.closing(SilentProxy("127.0.0.1", server_port)) as proxy:
        for line in sys.stdin:
            match line.split():
                case ["port"]:
                    print(proxy.port, flush=True)
                case ["round_trips"]:
                    print(proxy.round_trips, flush=True)
                case ["delay", delay_ms]:
                    proxy.delay_s = float(delay_ms) / 1000
                    print("ok", flush=True)


if __name__ == "__main__":
    _serve(int(sys.argv[1]))
