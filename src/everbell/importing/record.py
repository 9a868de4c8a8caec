"""Reads and writes the record of which crontabs and timers were moved into Everbell.

A *move* (``everbell import machine --move``) creates jobs for crontab lines and systemd timers, and
switches these *originals* off. The record lets later commands finish, check or undo it. It is in
/var/lib/everbell-moved, which only root can read, and which outlives Everbell::

    record.json                             a list of ``Original``, the oldest move first
    copies/2026-01-13T093000Z/etc/crontab   a backup of a crontab from before that move
"""

import contextlib
import fcntl
import hashlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec

from everbell.compat.crontab.occurrences import Copy
from everbell.config.durable_files import create_directory
from everbell.config.limited_files import MIB, FileKind
from everbell.config.secrets import write_private
from everbell.domain.amounts import some
from everbell.domain.errors import ConfigError, ConflictError
from everbell.domain.jobs.actions import HOME
from everbell.domain.record import Record

ROOT = Path("/")
"""The root directory of the machine."""
_FILE = FileKind("the record of a move", 64 * MIB, ConfigError)

# What can be wrong with an original after its move. It runs again ("back"), is a timer that was
# enabled again but can't start ("blocked"), or was removed ("gone"). Or it is a line that meant
# something else to cron than to the import ("differs"), or that can't be distinguished from an
# identical line ("unclear").
Change = Literal["back", "blocked", "gone", "differs", "unclear"]


class MovedJob(Record, frozen=True):
    """A job that replaces a crontab line or a timer."""

    name: str  # at the time of the move
    line: str = ""  # the text of its crontab line; "" = it is from a timer
    uuid: str = ""  # "" = the move hasn't yet confirmed that the job is stored
    # A digest of the schedule, command and user that the job got from its original; "" = not yet
    # known. Comparing it with the stored job shows whether someone has edited the job since.
    work: str = ""
    keeps_state: bool = False  # it was moved before, so this move neither disables nor enables it
    accepted: tuple[Change, ...] = ()  # changes that `--accept` has stopped `doctor` from reporting
    # Which of the crontab's lines with this text is the job's: an index into `copies[line]`.
    occurrence: int = 0
    context: str = ""  # like `work`, for its time zone, variables and directory; "" before 1.5


class Original(Record, frozen=True):
    """A crontab or a timer, with the jobs that one move has made of it.

    A crontab that is moved again, say after it got a new line, has an entry for each move.
    """

    jobs: tuple[MovedJob, ...] = ()
    path: str = ""  # of a crontab; "" = this is a timer
    digest: str = ""  # of the crontab's content when it was imported
    timer: str = ""  # such as "backup.timer"; "" = this is a crontab
    service: str = ""  # the unit that the timer starts
    user: str = ""  # whose own timer it is; "" = the system's, or this is a crontab
    # The symlinks that enabled the timer, with their targets, so that they can be restored.
    links: dict[str, str] = msgspec.field(default_factory=dict)
    server: str = ""  # the directory or URL of the Everbell that has the jobs
    by_agent: bool = False  # an agent runs the jobs, not a node
    command: str = ""  # the command line that repeats this move, for hints
    is_done: bool = False  # False = the move is still running, or was interrupted
    other_lines: tuple[str, ...] = ()  # the lines that stayed active, except copies of moved ones
    # The cron by whose rules the lines were read, such as "debian". "" = this is a timer, or the
    # release that moved the crontab didn't check which cron was installed.
    cron: str = ""
    watcher: str = ""  # the uuid of the job that runs `everbell doctor --moved`; "" = none
    # A crontab can have the same line several times. For the text of each moved line, this lists
    # all lines with that text, active or commented out, as the move left them. It is empty in the
    # records of releases before 1.5.
    copies: dict[str, tuple[Copy, ...]] = msgspec.field(default_factory=dict)

    @property
    def name(self) -> str:
        """The name in messages: the crontab's path, "backup.timer" or "backup.timer of ann"."""
        return self.path or self.timer + (f" of {self.user}" if self.user else "")

    def is_on(self, server: str) -> bool:
        """Return whether a URL or a directory, however its path is spelled, has the jobs."""
        if "://" in server or "://" in self.server:
            return server == self.server
        return os.path.realpath(server) == os.path.realpath(self.server)


def digest(data: bytes) -> str:
    """Return the SHA-256 hash of some content."""
    return hashlib.sha256(data).hexdigest()


def directory() -> Path:
    """Return the directory of the record and the backups of crontabs."""
    return ROOT / "var/lib/everbell-moved"


def problems_file() -> Path:
    """Return the file with the problems that the job running `doctor --moved` found last time."""
    return directory() / "problems.json"


def load() -> list[Original]:
    """Return what was moved; nothing for users other than root. Raises ConfigError."""
    file = directory() / "record.json"
    if not os.access(file, os.R_OK):
        return []
    try:
        return msgspec.json.decode(_FILE.read_bytes(file), type=list[Original])
    except (OSError, msgspec.DecodeError) as error:
        hint = (
            "restore it from a backup; if you remove it instead, earlier moves can only"
            f" be undone by hand, from the originals in {directory()}/copies"
        )
        raise ConfigError(f"can't read {file}: {error}", hint=hint) from None


def save(originals: Sequence[Original]) -> None:
    """Replace the record, all or nothing. Raises OSError."""
    data = msgspec.json.format(msgspec.json.encode(originals))
    write_private(directory() / "record.json", data, replace=True)


def keep_copy(move: str, path: Path, data: bytes) -> None:
    """Back up a crontab in the folder ``move``, which is the move's time. Raises OSError."""
    copy = directory() / "copies" / move / path.relative_to(ROOT)
    create_directory(copy.parent)
    write_private(copy, data, replace=True)


def kept_copy(original: Original) -> bytes | None:
    """Return a crontab as its move imported it; None if that backup was removed."""
    relative = Path(original.path).relative_to(ROOT)
    for move in (directory() / "copies").glob("*"):
        with contextlib.suppress(OSError):
            data = _FILE.read_bytes(move / relative)
            if digest(data) == original.digest:
                return data
    return None


@contextlib.contextmanager
def locked() -> Iterator[None]:
    """Keep other moves out. Raises ConflictError, and ConfigError if the block can't use a file."""
    try:
        create_directory(directory(), 0o700)
        with (directory() / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                message = "another command is moving this machine's jobs"
                raise ConflictError(message, hint="wait until it has ended") from None
            yield
    except OSError as error:
        message = f"can't change {error.filename or 'a file'}: {error.strerror}"
        raise ConfigError(message, hint="fix that, then run this command again") from None


def is_locked() -> bool:
    """Return whether a move is running."""
    try:
        with locked():
            return False
    except ConflictError:
        return True


class Interruption(NamedTuple):
    """The warning about an unfinished move."""

    message: str
    hint: str


def unfinished(originals: Sequence[Original]) -> Interruption | None:
    """Return what to say about a move that was interrupted, and the advice."""
    pending = [original for original in originals if not original.is_done]
    if not pending:
        return None
    names = some([original.name for original in pending], 5)
    text = f"a move was interrupted or is still running, so the jobs of {names} may not run"
    return Interruption(text, f"finish it: {pending[-1].command}")


def work_of(job: Mapping[str, Any]) -> str:
    """Return a digest of what a job runs, when, and as which user."""
    work = [job["schedule"], *map(job["action"].get, ("argv", "text", "user"))]
    return digest(repr(work).encode())[:16]


def context_of(job: Mapping[str, Any]) -> str:
    """Return a digest of a job's time zone, variables and directory."""
    variables = sorted(job["action"].get("env", {}).items())
    cwd = job["action"].get("cwd")
    # A line without a directory is stored with the home.
    context = [job["timezone"], variables, None if cwd == HOME else cwd]
    return digest(repr(context).encode())[:16]
