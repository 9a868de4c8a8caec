"""Runs the command of ``everbell ping JOB -- COMMAND``."""

import contextlib
import os
import selectors
import signal
import subprocess
import sys

from everbell.cli.messages import say
from everbell.domain.urls.pings import MAX_TEXT
from everbell.system import SystemClock

NOT_FOUND = 127
NOT_EXECUTABLE = 126
"""Exit codes of a command that can't be started, as in a shell."""
FILTERS_S = 1.0
"""How long to wait for more output after the command has exited, as from ``tee``."""
POLL_S = 0.1


def execute(command: tuple[str, ...]) -> tuple[int, bytes]:
    """Run a command and pass its output on; return its exit code and the end of its output."""
    try:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    except OSError as error:
        message = f"{command[0]}: {error.strerror}"
        say(message)
        code = NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        return code, message.encode()
    signal.signal(signal.SIGINT, lambda *_: None)  # a terminal sends it to the command, too
    signal.signal(signal.SIGTERM, lambda number, _: process.send_signal(number))
    assert process.stdout is not None
    assert process.stderr is not None
    output_end = b""
    until_s = None
    clock = SystemClock()
    with process, selectors.DefaultSelector() as pipes:
        pipes.register(process.stdout, selectors.EVENT_READ, (sys.stdout.buffer, 1))
        pipes.register(process.stderr, selectors.EVENT_READ, (sys.stderr.buffer, 2))
        while pipes.get_map() and (until_s is None or clock.monotonic() < until_s):
            for key, _ in pipes.select(POLL_S):
                stream, _ = key.data
                data = os.read(key.fd, MAX_TEXT)
                if not data:
                    pipes.unregister(key.fd)
                output_end = (output_end + data)[-MAX_TEXT:]
                with contextlib.suppress(OSError):  # the command would block if reading stopped
                    stream.write(data)
                    stream.flush()
            if until_s is None and process.poll() is not None:
                until_s = clock.monotonic() + FILTERS_S
        for key in pipes.get_map().values():
            _, target_fd = key.data
            _pass_on(key.fd, target_fd)
    code = process.wait()
    if code < 0:  # killed by a signal, which a shell reports as 128 plus its number
        code = 128 - code
    return code, output_end


def _pass_on(pipe: int, target: int) -> None:
    """Leave a reader for a background program, which would otherwise be killed when it writes."""
    files = [(os.POSIX_SPAWN_DUP2, pipe, 0), (os.POSIX_SPAWN_DUP2, target, 1)]
    with contextlib.suppress(OSError):
        os.posix_spawnp("cat", ["cat"], {}, file_actions=files)
