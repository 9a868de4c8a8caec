"""Runs the command line in the tests' own process, because starting one takes 0.3 s."""

import asyncio
import contextlib
import io
import logging
import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import CompletedProcess
from unittest import mock

from everbell.cli.main import run


def everbell(cwd: Path, env: Mapping[str, str], *words: str) -> CompletedProcess[str]:
    """Run a command in a directory with this environment; return its exit code and output."""
    out, err = io.StringIO(), io.StringIO()
    root = logging.getLogger()
    with (
        contextlib.chdir(cwd),
        mock.patch.dict(os.environ, env, clear=True),
        mock.patch.object(root, "handlers", root.handlers[:]),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
        ThreadPoolExecutor(1) as thread,
    ):
        # Commands start an event loop, and a thread can only run one.
        busy = asyncio._get_running_loop() is not None
        code = thread.submit(run, words).result() if busy else run(words)
    return CompletedProcess(words, code, out.getvalue(), err.getvalue())
