"""Sets up logging for the process."""

import contextlib
import faulthandler
import logging
import logging.handlers
import os
import re
import signal
import stat
import sys
from io import TextIOWrapper
from pathlib import Path
from typing import TextIO, cast

import structlog

from everbell.config.schema import Log
from everbell.core.proc_status import lists_signal
from everbell.domain.errors import ConfigError
from everbell.domain.run import Run
from everbell.ports.observer import LOG_HIDES, LOG_SUBJECT
from everbell.telemetry.pipe_log import PipeLog

ROTATE_BYTES = 10_000_000
ROTATE_FILES = 5
_PING_TOKEN = re.compile(r"(/[0-9]{1,18}-)[0-9a-f]{32}")
_SIGN_IN_TOKEN = re.compile(r"([?&](?:link|code|state)=)[\w.%~+/=-]+")


def set_up(log: Log, directory: str | Path = ".", *, stream: TextIO | None = None) -> None:
    """Route all logging to stderr, and to a rotating file if one is set.

    Text goes to terminals, JSON elsewhere, unless the format is fixed. Raises ConfigError if the
    file can't be opened. May be called again; the last call wins.
    """
    target = stream if stream is not None else sys.stderr
    is_text = log.format == "text" or (log.format == "auto" and target.isatty())
    handlers: list[logging.Handler] = [_stream_handler(target)]
    handlers[0].setFormatter(_formatter(text=is_text, colors=is_text and target.isatty()))
    if log.file:
        try:
            path = Path(directory) / Path(log.file).expanduser()
        except RuntimeError as error:
            message = f"can't find the home directory of the log file {log.file}"
            raise ConfigError(message, hint="change `log.file`") from error
        handlers.append(_file_handler(path, text=log.format == "text"))
    root = logging.getLogger()
    for old_handler in root.handlers[:]:
        root.removeHandler(old_handler)
        old_handler.close()
    for handler in handlers:
        root.addHandler(handler)
    root.setLevel(log.level)


class LogFile(logging.handlers.RotatingFileHandler):
    """Rotates by size. After logrotate has moved the file, ``reopen`` creates a new one."""

    has_crashes = False
    """Whether the traceback of a crash is written to it."""

    def _open(self) -> TextIOWrapper:
        stream = super()._open()
        if self.has_crashes:
            faulthandler.enable(stream)
        return stream

    def reopen(self) -> None:
        """Open the file again; keep writing to the old one if that fails."""
        with self.lock or contextlib.nullcontext():
            old_stream = self.stream
            try:
                self.stream = self._open()
            except OSError as error:
                self.stream = old_stream
                problem = error.strerror or str(error)
                logging.getLogger(__name__).warning(
                    "can't reopen %s: %s", self.baseFilename, problem
                )
            else:
                if old_stream is not None:
                    old_stream.close()


def reopen_files() -> None:
    """Reopen the log file, after it was moved."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LogFile):
            handler.reopen()
    logging.getLogger(__name__).info("log file reopened")


def log_crashes() -> None:
    """Write the stack of each thread to the log if C code crashes the process."""
    # A library with its own handler, such as Java's, may cause that signal on purpose.
    if faulthandler.is_enabled() or lists_signal("/proc/self", "SigCgt", signal.SIGSEGV):
        return
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LogFile) and handler.stream is not None:
            handler.has_crashes = True
            faulthandler.enable(handler.stream)
            return
    with contextlib.suppress(AttributeError, OSError, RuntimeError, ValueError):  # it has no file
        faulthandler.enable(sys.stderr)


def stop_rotating() -> None:
    """Leave the rotation of the log file to the node that replaces this one."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LogFile):
            handler.maxBytes = 0


def _stream_handler(stream: TextIO) -> logging.Handler:
    with contextlib.suppress(AttributeError, OSError, ValueError):  # it has no descriptor
        descriptor = stream.fileno()
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or stream.isatty():
            return PipeLog(descriptor, stream.encoding)
    return logging.StreamHandler(stream)


def _file_handler(path: Path, *, text: bool) -> logging.Handler:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        handler = LogFile(path, maxBytes=ROTATE_BYTES, backupCount=ROTATE_FILES, encoding="utf-8")
    except OSError as error:
        message = f"can't write the log file {path}: {error.strerror or error}"
        raise ConfigError(message, hint="change `log.file`") from error
    handler.setFormatter(_formatter(text=text, colors=False))
    return handler


def _without_copies(
    _logger: object, _method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Remove other copies of the message.

    Uvicorn's copy has escape codes. The others are left by handlers that have formatted the record
    before, such as the one that stores what a run logs.
    """
    for name in ("color_message", "message", "asctime"):
        event.pop(name, None)
    return event


def _add_subject(
    _logger: object, _method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Add the ids of the run or request."""
    subject = LOG_SUBJECT.get()
    if isinstance(subject, Run):
        event.setdefault("run_id", subject.id)
        event.setdefault("job_id", subject.key.job_id)
        event.setdefault("attempt", subject.attempt)
    elif subject:
        event.setdefault("request_id", subject)
    return event


def _hide_secrets(_logger: object, _method: str, line: str) -> str:
    """Remove the secrets of the run that logs, also from its traceback, and tokens in URLs."""
    line = _PING_TOKEN.sub(r"\1***", line)
    if "/sign-in" in line:
        line = _SIGN_IN_TOKEN.sub(r"\1***", line)
    hide = LOG_HIDES.get()
    return line if hide is None else hide(line)


def _formatter(*, text: bool, colors: bool) -> logging.Formatter:
    shared: list[structlog.typing.Processor] = [
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.ExtraAdder(),
        _without_copies,
        _add_subject,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.stdlib.PositionalArgumentsFormatter(),
        structlog.processors.StackInfoRenderer(),
    ]
    renderers: list[structlog.typing.Processor]
    if text:
        # The default shows local variables, which contain data of jobs.
        plain = structlog.dev.plain_traceback
        renderers = [
            structlog.dev.ConsoleRenderer(colors=colors, pad_event_to=0, exception_formatter=plain)
        ]
    else:
        renderers = [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
    meta = structlog.stdlib.ProcessorFormatter.remove_processors_meta
    hide = cast("structlog.typing.Processor", _hide_secrets)  # comes after the renderer
    processors = [meta, *renderers, hide]
    return structlog.stdlib.ProcessorFormatter(foreign_pre_chain=shared, processors=processors)
