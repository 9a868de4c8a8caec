"""Reads crontabs and the files of systemd, within limits."""

import re
import stat
from itertools import islice
from pathlib import Path

from everbell.compat.both_days import NotImported
from everbell.compat.crontab.files import decoded
from everbell.config.limited_files import MIB, FileKind, reading
from everbell.domain.errors import UsageError

CRONTAB = FileKind("a crontab", 4 * MIB, UsageError)
UNIT = FileKind("a file of systemd", MIB, UsageError)
MAX_CRONTAB_LINES = 10_000
"""Lines of one import that are neither empty nor comments."""
_STATEMENT = re.compile(r"^[^\S\n]*+[^\s#]", re.MULTILINE)


class CrontabReader:
    """Reads the crontabs of one import. The limits apply to all of them together."""

    def __init__(self) -> None:
        self._size = 0
        self._lines = 0

    def __call__(self, file: str) -> str:
        """Return the text of a crontab. Raises UsageError."""
        with reading(file):
            text = decoded(CRONTAB.read_bytes(file))
        self._size += len(text)
        self._lines += sum(1 for _ in islice(_STATEMENT.finditer(text), MAX_CRONTAB_LINES + 1))
        if self._size > CRONTAB.max_bytes:
            raise CRONTAB.refusal(file, f"takes the import past {CRONTAB.max_bytes} bytes")
        if self._lines > MAX_CRONTAB_LINES:
            problem = f"takes the import past {MAX_CRONTAB_LINES} entries and variables"
            raise CRONTAB.refusal(file, problem)
        return text


def read_unit(file: Path) -> str:
    """Return the text of a file of systemd. Raises NotImported."""
    try:
        if stat.S_ISFIFO(file.stat().st_mode):  # it would never end
            raise NotImported(f"{file} is not a regular file")
        return decoded(UNIT.read_bytes(file.absolute()))
    except OSError as error:
        raise NotImported(f"can't read {file}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise NotImported(f"{file} is not {error.encoding.upper()} text") from None
    except UsageError as error:
        raise NotImported(error.message) from None
