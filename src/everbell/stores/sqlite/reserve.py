"""Keeps disk space in the database's own files, so that jobs still start on a full disk.

Space that is given back to the file system goes to the program that is filling it. So the
*reserve* is allocated beyond the ends of the files (``FALLOC_FL_KEEP_SIZE``). Their sizes stay the
same, and a copy of them doesn't contain it.

file      | its reserve is for           | SQLite frees it
--------- | ---------------------------- | ---
log       | commits between checkpoints  | when it empties or deletes the log
WAL-index | the index of those commits   | when the first process opens the database
database  | new records                  | at each checkpoint, which truncates the file

A node calls ``Reserve.take`` regularly, to allocate all three again. On a full disk, that would
come too late. So on a nearly full one, the log isn't emptied, and the database's reserve is
turned into *free pages*, which are inside the file, and survive checkpoints.

Other processes see from the log's blocks that a node keeps a reserve. Without Linux's
``fallocate``, there is none.
"""

import contextlib
import errno
import functools
import os
from collections.abc import Callable, Iterator, Sequence
lazy import ctypes

import apsw
from msgspec.structs import replace

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores.sqlite.file_locks import Connection, Descriptors

RECORDS_BYTES = 4 << 20
"""The reserve of the database. Output may use half of it."""
LOG_BYTES = 24 << 20
"""The log grows to 16 MB before a checkpoint, and must then still hold the new free pages."""
INDEX_BYTES = 64 << 10
"""Enough for a log of 32 MB."""
FULL_BYTES = 10 << 20
"""A disk with less free space counts as full."""
NEARLY_FULL_BYTES = 128 << 20
"""A program can take this much in the moment between freeing the reserve and allocating it."""
STEP_BYTES = 128 << 10
"""The reserve is checked after this much output. It is also the margin for counts of blocks, which
include the file system's own records."""
ROW_BYTES = 100
"""What a chunk of output takes besides its data."""
DROPPED_OUTPUT = b"[output dropped: the disk is full]\n"

_FALLOC_FL_KEEP_SIZE = 1
# No job has the id 0.
_ADD_PADDING = """
    INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
    VALUES (0, 0, '', 0, 0, '', 0, zeroblob(?))
"""
_DELETE_PADDING = "DELETE FROM output WHERE job_id = 0"


class Reserve:
    """The reserve of a database. Use it in the thread of the connection that writes."""

    def __init__(self, db: Connection) -> None:
        self._db = db
        self._unchecked_bytes = 0
        """The output since the last check."""
        self._noted: set[tuple[RunKey, int]] = set()
        """The attempts whose output has got the note ``DROPPED_OUTPUT``."""

    def take(self) -> bool:
        """Allocate what is missing; return whether ``make_free_pages`` is needed now."""
        files = self._db.descriptors()
        if files is None:
            return False
        missing_bytes = LOG_BYTES - _allocated_bytes(files.log)
        if missing_bytes > 0 and _free_bytes(files) >= missing_bytes + FULL_BYTES:
            _allocate(files.log, LOG_BYTES)
        if not _is_kept(files):
            return False
        _allocate(files.wal_index, INDEX_BYTES)
        _allocate(files.database, self._used_bytes() + RECORDS_BYTES)
        return self._padding_bytes(files) > 0

    def make_free_pages(self, sql: apsw.Cursor) -> None:
        """On a nearly full disk, turn the database's reserve into free pages, in a transaction."""
        files = self._db.descriptors()
        if files is not None and (size_bytes := self._padding_bytes(files)):
            sql.execute(_ADD_PADDING, (size_bytes,))
            sql.execute(_DELETE_PADDING)

    def fitting_output(
        self, sql: apsw.Cursor, chunks: Sequence[OutputChunk]
    ) -> Sequence[OutputChunk]:
        """Return the chunks to store in this transaction: all, unless records need the space."""
        size_bytes = sum(ROW_BYTES + len(chunk.data) for chunk in chunks)
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes < STEP_BYTES and not self._noted:
            return chunks
        self._unchecked_bytes = 0
        if not self._has_room_for(sql, size_bytes):
            return self._notes_for(chunks)
        self._noted.clear()
        return chunks

    def _has_room_for(self, sql: apsw.Cursor, output_bytes: int) -> bool:
        files = self._db.descriptors()
        if files is None or not _is_kept(files):
            return True
        needed_bytes = self._used_bytes() + output_bytes
        if _allocate(files.database, needed_bytes + RECORDS_BYTES):
            return True
        # Much output leads to a checkpoint, so this can't wait for the next `take`.
        self.make_free_pages(sql)
        return _allocated_bytes(files.database) - needed_bytes >= RECORDS_BYTES // 2

    def _notes_for(self, chunks: Sequence[OutputChunk]) -> list[OutputChunk]:
        """Return a note in place of the first dropped chunk of each attempt."""
        notes = []
        for chunk in chunks:
            if (chunk.key, chunk.attempt) not in self._noted:
                self._noted.add((chunk.key, chunk.attempt))
                # A longer note would overlap the next chunk.
                notes.append(replace(chunk, data=DROPPED_OUTPUT[: len(chunk.data)]))
        return notes

    def _padding_bytes(self, files: Descriptors) -> int:
        """Return the size of a row that fills the database's reserve; 0 = none is needed."""
        if _free_bytes(files) >= NEARLY_FULL_BYTES:
            return 0
        # Stay within the allocated blocks. With one page more, every checkpoint would fail.
        room_bytes = _allocated_bytes(files.database) - self._used_bytes()
        size_bytes = min(room_bytes, RECORDS_BYTES) - STEP_BYTES
        # The row first takes the pages that are free already.
        free_page_bytes = self._db.pragma("freelist_count") * self._db.pragma("page_size")
        return size_bytes if size_bytes > free_page_bytes + STEP_BYTES else 0

    def _used_bytes(self) -> int:
        """Return the size of the pages with content, including those that are still in the log."""
        pages = self._db.pragma("page_count") - self._db.pragma("freelist_count")
        return int(pages * self._db.pragma("page_size"))


def has_reserve_at_risk(db: Connection) -> bool:
    """Return whether the log has a reserve, on a nearly full disk."""
    files = db.descriptors()
    return files is not None and _is_kept(files) and _free_bytes(files) < NEARLY_FULL_BYTES


@contextlib.contextmanager
def keeping_reserve(db: Connection) -> Iterator[None]:
    """Allocate the reserve again after a block that empties the log, if there was one before."""
    files = db.descriptors()
    was_kept = files is not None and _is_kept(files)
    yield
    if files is not None and was_kept:
        _allocate(files.log, LOG_BYTES)
        Reserve(db).take()


def _is_kept(files: Descriptors) -> bool:
    return _allocated_bytes(files.log) >= LOG_BYTES


def _allocated_bytes(file: int) -> int:
    try:
        return os.fstat(file).st_blocks * 512
    except OSError:  # a broken disk has no reserve, and SQLite reports its errors
        return 0


def _free_bytes(files: Descriptors) -> int:
    try:
        disk = os.fstatvfs(files.database)
    except OSError:
        return 0
    return disk.f_bavail * disk.f_frsize


def _allocate(file: int, total_bytes: int) -> bool:
    """Allocate the blocks from the end of a file up to an offset; False = there is no space."""
    if _allocated_bytes(file) >= total_bytes or (fallocate := _fallocate()) is None:
        return True
    try:
        size_bytes = os.fstat(file).st_size
    except OSError:
        return True
    if size_bytes >= total_bytes:  # a compressed file has fewer blocks than its size
        return True
    start = ctypes.c_int64(size_bytes)
    length = ctypes.c_int64(total_bytes - size_bytes)
    if fallocate(file, _FALLOC_FL_KEEP_SIZE, start, length) == 0:
        return True
    return ctypes.get_errno() not in {errno.ENOSPC, errno.EDQUOT}


@functools.cache
def _fallocate() -> Callable[..., int] | None:
    """Return C's ``fallocate`` with offsets of 64 bits. Python's own can't keep a file's size."""
    libc = ctypes.CDLL(None, use_errno=True)
    return getattr(libc, "fallocate64", None) or getattr(libc, "fallocate", None)
